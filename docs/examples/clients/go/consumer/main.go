// Prints orders until Ctrl-C, and commits their offsets after it has processed them.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	client, err := kgo.NewClient(
		kgo.SeedBrokers("127.0.0.1:9092"),
		kgo.ConsumerGroup("billing-go"),
		kgo.ConsumeTopics("orders"),
		kgo.DisableAutoCommit(),
		// Keeps the partitions between a poll and the commit of its records.
		kgo.BlockRebalanceOnPoll(),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer client.CloseAllowingRebalance()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	for ctx.Err() == nil {
		fetches := client.PollRecords(ctx, 500)
		fetches.EachError(func(topic string, partition int32, err error) {
			if !errors.Is(err, context.Canceled) {
				log.Printf("fetch from %s-%d failed: %v", topic, partition, err)
			}
		})
		fetches.EachRecord(func(record *kgo.Record) {
			fmt.Printf("%s: %s\n", record.Key, record.Value)
		})
		if err := commit(client); err != nil {
			log.Printf("commit failed: %v", err)
		}
		client.AllowRebalance()
	}
}

// The commit has its own context, so that Ctrl-C does not cancel it.
func commit(client *kgo.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return client.CommitUncommittedOffsets(ctx)
}
