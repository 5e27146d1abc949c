// Workers with franz-go's share consumer. ../jobs.py describes the arguments and the output.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

var statuses = map[string]kgo.AckStatus{"ACCEPT": kgo.AckAccept, "RELEASE": kgo.AckRelease, "REJECT": kgo.AckReject}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func step(record *kgo.Record) []string {
	steps := strings.Fields(string(record.Value))
	return strings.Split(steps[min(int(record.DeliveryCount()), len(steps))-1], ":")
}

func work(worker int) {
	var outcomes sync.Map
	report := func(_ *kgo.Client, results kgo.ShareAckResults) {
		for _, result := range results {
			outcome := "unknown"
			if result.Err == nil {
				outcome = "confirmed"
			} else if errors.Is(result.Err, kerr.InvalidRecordState) {
				outcome = "refused"
			}
			// The client may split the acknowledgements of a poll into several requests.
			if earlier, _ := outcomes.LoadOrStore(result.Partition, outcome); earlier != outcome {
				outcomes.Store(result.Partition, "unknown")
			}
		}
	}
	client := must(kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.ShareGroup(os.Args[2]), kgo.ConsumeTopics(os.Args[2]),
		kgo.ShareMaxRecords(int32(must(strconv.Atoi(os.Args[4])))), kgo.ShareAckCallback(report)))
	for {
		fetches := client.PollFetches(context.Background())
		records, received := fetches.Records(), time.Now().UnixMilli()
		if err := fetches.Err(); err != nil {
			log.Print(err)
		}
		for _, record := range records {
			time.Sleep(must(time.ParseDuration(step(record)[1] + "ms")))
		}
		outcomes.Clear()
		sent := time.Now().UnixMilli()
		for _, record := range records {
			record.Ack(statuses[step(record)[0]])
		}
		if err := client.FlushAcks(context.Background()); err != nil {
			log.Fatal(err)
		}
		var lines strings.Builder
		for _, record := range records {
			outcome, _ := outcomes.LoadOrStore(record.Partition, "unknown")
			fmt.Fprintln(&lines, fmt.Sprint("franz-go-", worker), cmp.Or(string(record.Key), "-"), step(record)[0], outcome,
				record.Partition, record.Offset, record.DeliveryCount(), received, sent, time.Now().UnixMilli())
		}
		fmt.Print(lines.String())
	}
}

func main() {
	for worker := range must(strconv.Atoi(os.Args[3])) {
		go work(worker)
	}
	select {}
}
