// The workers of franz-go, sarama and kafka-go. ../workers.py describes the commands and events.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

var seeds = strings.Split(os.Args[2], ",")

type worker struct {
	name, topic, group, option string
	size, requested            atomic.Int64
	running                    context.Context
	stop                       func()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func (w *worker) report(words ...any) {
	fmt.Println(w.name, strings.ReplaceAll(fmt.Sprintln(words...), "\n", " "))
}

func (w *worker) reportPartitions(event string, partitions map[string][]int32) {
	w.report(event, strings.Trim(fmt.Sprint(partitions[w.topic]), "[]"))
}

func (w *worker) reportError(err error) {
	if err != nil && w.running.Err() == nil {
		w.report("error", err)
	}
}

func (w *worker) delivered(sequence any, err error) {
	if err != nil {
		w.report("failed", sequence, err)
	} else {
		w.report("acked", sequence)
	}
}

func (w *worker) eachRecord(send func(sequence int64, key, value []byte)) {
	for sent := int64(0); w.running.Err() == nil; time.Sleep(50 * time.Millisecond) {
		for ; sent < w.requested.Load(); sent++ {
			value := make([]byte, w.size.Load())
			rand.Read(value) // franz-go compresses by default.
			send(sent, fmt.Appendf(nil, "%s:%d", w.name, sent), value)
		}
	}
}

func (w *worker) franz(options ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(append(options, kgo.SeedBrokers(seeds...), kgo.ClientID(w.name))...))
}

func franzProduce(w *worker) {
	client := w.franz(map[string][]kgo.Opt{
		"0": {kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite()},
		"1": {kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite()},
	}[w.option]...)
	defer client.Close()
	w.eachRecord(func(sequence int64, key, value []byte) {
		record := &kgo.Record{Topic: w.topic, Key: key, Value: value}
		client.Produce(w.running, record, func(_ *kgo.Record, err error) { w.delivered(sequence, err) })
	})
}

func franzConsume(w *worker) {
	on := func(event string) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
			w.reportPartitions(event, partitions)
		}
	}
	// This callback replaces the default one, so it has to commit.
	revoked := func(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
		w.reportError(client.CommitUncommittedOffsets(ctx))
		w.reportPartitions("revoked", partitions)
	}
	client := w.franz(kgo.ConsumerGroup(w.group), kgo.ConsumeTopics(w.topic),
		kgo.OnPartitionsAssigned(on("assigned")), kgo.OnPartitionsRevoked(revoked), kgo.OnPartitionsLost(on("revoked")))
	defer client.Close()
	for w.running.Err() == nil {
		fetches := client.PollFetches(w.running)
		w.reportError(fetches.Err())
		fetches.EachRecord(func(it *kgo.Record) { w.report("read", it.Partition, string(it.Key)) })
	}
}

func saramaProduce(w *worker) {
	config := sarama.NewConfig()
	config.ClientID, config.Producer.Return.Successes = w.name, true
	if w.option != "default" {
		config.Producer.RequiredAcks = sarama.RequiredAcks(must(strconv.Atoi(w.option)))
	}
	producer := must(sarama.NewAsyncProducer(seeds, config))
	defer producer.AsyncClose()
	go func() {
		for it := range producer.Successes() {
			w.delivered(it.Metadata, nil)
		}
	}()
	go func() {
		for it := range producer.Errors() {
			w.delivered(it.Msg.Metadata, it.Err)
		}
	}()
	w.eachRecord(func(sequence int64, key, value []byte) {
		producer.Input() <- &sarama.ProducerMessage{
			Topic: w.topic, Key: sarama.ByteEncoder(key), Value: sarama.ByteEncoder(value), Metadata: sequence}
	})
}

func saramaConsume(w *worker) {
	config := sarama.NewConfig()
	config.ClientID, config.Consumer.Offsets.Initial = w.name, sarama.OffsetOldest
	group := must(sarama.NewConsumerGroup(seeds, w.group, config))
	defer group.Close()
	for ; w.running.Err() == nil; time.Sleep(100 * time.Millisecond) {
		w.reportError(group.Consume(w.running, []string{w.topic}, w))
	}
}

func (w *worker) Setup(session sarama.ConsumerGroupSession) error {
	w.reportPartitions("assigned", session.Claims())
	return nil
}

func (w *worker) Cleanup(session sarama.ConsumerGroupSession) error {
	w.reportPartitions("revoked", session.Claims())
	return nil
}

func (w *worker) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for it := range claim.Messages() {
		w.report("read", it.Partition, string(it.Key))
		session.MarkMessage(it, "")
	}
	return nil
}

// Each writer has its own metadata cache, as in a separate process. With the default lifetime of
// 6 s, few writers would see a leader change in progress, and others would run out of retries.
func kafkaGoProduce(w *worker) {
	writer := &kafka.Writer{
		Addr: kafka.TCP(seeds...), Topic: w.topic, Async: true,
		RequiredAcks: map[string]kafka.RequiredAcks{"1": kafka.RequireOne, "all": kafka.RequireAll}[w.option],
		Transport:    &kafka.Transport{ClientID: w.name, MetadataTTL: time.Second},
		Balancer:     &kafka.Hash{},
		Completion: func(records []kafka.Message, err error) {
			for _, it := range records {
				w.delivered(it.WriterData, err)
			}
		},
	}
	defer writer.Close()
	w.eachRecord(func(sequence int64, key, value []byte) {
		if err := writer.WriteMessages(w.running, kafka.Message{Key: key, Value: value, WriterData: sequence}); err != nil {
			w.delivered(sequence, err)
		}
	})
}

func main() {
	roles := map[string]map[string]func(*worker){
		"franz-go": {"produce": franzProduce, "consume": franzConsume},
		"sarama":   {"produce": saramaProduce, "consume": saramaConsume},
		"kafka-go": {"produce": kafkaGoProduce},
	}[os.Args[1]]
	workers := map[string]*worker{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		switch w := workers[words[1]]; words[0] {
		case "start":
			w = &worker{name: words[1], topic: words[3], group: words[4], option: words[5]}
			w.running, w.stop = context.WithCancel(context.Background())
			workers[w.name] = w
			go func() {
				roles[words[2]](w)
				w.report("stopped")
			}()
		case "send":
			w.size.Store(must(strconv.ParseInt(words[2], 10, 64)))
			w.requested.Store(must(strconv.ParseInt(words[3], 10, 64)))
		default:
			w.stop()
		}
	}
}
