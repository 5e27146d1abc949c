// The driver of the Go clients; see main.py.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

const topic = "orders"

var seeds = strings.Split(os.Args[1], ",")

func main() {
	client := os.Args[2]
	members := map[string]func(group, instance string){"franz-go": franz, "sarama": saramaMember, "kafka-go": kafkaGo}
	for _, mode := range os.Args[3:] {
		for _, instance := range []string{"a", "b"} {
			if !strings.Contains(mode, "static") {
				instance = ""
			}
			go members[client](client+"."+mode, instance)
		}
	}
	select {}
}

func process(value []byte) {
	deadline, _ := strconv.ParseInt(string(value), 10, 64)
	time.Sleep(time.Until(time.Unix(deadline, 0)))
}

func franz(group, instance string) {
	options := []kgo.Opt{kgo.ConsumerGroup(group)}
	switch {
	case strings.Contains(group, "share"):
		options = []kgo.Opt{kgo.ShareGroup(group)}
	case strings.Contains(group, "eager"):
		options = append(options, kgo.Balancers(kgo.StickyBalancer()))
	case strings.Contains(group, "consumer"):
		options = append(options, kgo.ServerSideBalancer())
	}
	if instance != "" {
		options = append(options, kgo.InstanceID(instance))
	}
	isManual := strings.Contains(group, "manual")
	if isManual {
		options = append(options, kgo.DisableAutoCommit())
	}
	logger := kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil))
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(seeds...), kgo.ConsumeTopics(topic), logger)...)
	if err != nil {
		log.Fatal(err)
	}
	for {
		records := client.PollFetches(context.Background()).Records()
		for _, record := range records {
			fmt.Println(group, record.Partition, record.Offset)
			process(record.Value)
		}
		if isManual {
			if err := client.CommitRecords(context.Background(), records...); err != nil {
				log.Print(err)
			}
		}
	}
}

type handler struct{ group string }

func (handler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h handler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for record := range claim.Messages() {
		fmt.Println(h.group, record.Partition, record.Offset)
		process(record.Value)
		session.MarkMessage(record, "")
	}
	return nil
}

func saramaMember(group, instance string) {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Consumer.Group.InstanceId = instance
	client, err := sarama.NewConsumerGroup(seeds, group, config)
	if err != nil {
		log.Fatal(err)
	}
	for {
		if err := client.Consume(context.Background(), []string{topic}, handler{group}); err != nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}

func kafkaGo(group, _ string) {
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: seeds, GroupID: group, Topic: topic,
		CommitInterval: time.Second, ErrorLogger: log.Default()})
	for {
		if record, err := reader.ReadMessage(context.Background()); err != nil {
			log.Print(err)
		} else {
			fmt.Println(group, record.Partition, record.Offset)
			process(record.Value)
		}
	}
}
