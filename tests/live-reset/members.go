// The driver of franz-go; see main.py.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const topic = "orders"

var seeds = strings.Split(os.Args[1], ",")

func main() {
	for range 2 {
		go consume(os.Args[2])
	}
	select {}
}

func process(value []byte) {
	deadline, _ := strconv.ParseInt(string(value), 10, 64)
	time.Sleep(time.Until(time.Unix(deadline, 0)))
}

func consume(group string) {
	logger := kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil))
	client, err := kgo.NewClient(kgo.ShareGroup(group), kgo.SeedBrokers(seeds...), kgo.ConsumeTopics(topic), logger)
	if err != nil {
		log.Fatal(err)
	}
	for {
		records := client.PollFetches(context.Background()).Records()
		for _, record := range records {
			fmt.Println(group, record.Partition, record.Offset)
			process(record.Value)
		}
	}
}
