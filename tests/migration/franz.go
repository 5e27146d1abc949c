// The franz-go clients of the migration and disaster tests. Built with the module in tests/compat/go.
//
//	consume BOOTSTRAP COUNT TOPIC...        consumes and commits COUNT records; prints their offsets
//	digest BOOTSTRAP COUNT TOPIC...         like tests/disaster/Digest.java
//	produce BOOTSTRAP ID TOPIC              writes the first record of producer ID; prints its offset
//	raise-epochs BOOTSTRAP EPOCH TOPIC...   moves leaders until every leader epoch is at least EPOCH
package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"hash/crc32"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var ctx = context.Background()

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func consume(seeds kgo.Opt, count int, topics []string) {
	client := must(kgo.NewClient(seeds, kgo.ConsumerGroup("franz-go"), kgo.ConsumeTopics(topics...),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxPartitionBytes(4096),
		kgo.DisableAutoCommit()))
	defer client.Close()
	for count > 0 {
		fetches := client.PollRecords(ctx, count)
		check(fetches.Err())
		for _, record := range fetches.Records() {
			fmt.Println(record.Topic, record.Partition, record.Offset)
			count--
		}
	}
	check(client.CommitUncommittedOffsets(ctx))
}

func hash(bytes []byte) string {
	if bytes == nil {
		return "null"
	}
	return fmt.Sprintf("%x", sha256.Sum256(bytes))
}

func digest(seeds kgo.Opt, count int, topics []string) {
	client := must(kgo.NewClient(seeds, kgo.ConsumeTopics(topics...),
		kgo.FetchIsolationLevel(kgo.ReadCommitted())))
	defer client.Close()
	for count > 0 {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		for _, it := range fetches.Records() {
			fields := []any{it.Topic, it.Partition, it.Offset, it.Timestamp.UnixMilli(),
				hash(it.Key), hash(it.Value)}
			for _, header := range it.Headers {
				fields = append(fields, header.Key, hash(header.Value))
			}
			fmt.Println(fields...)
			count--
		}
	}
}

// produce encodes the batch itself, because the client cannot be given a producer id.
func produce(seeds kgo.Opt, id int64, topic string) {
	const lengthEnd, crcEnd = 12, 21
	var record kmsg.Record
	record.Length = int32(len(record.AppendTo(nil)) - 1)
	now := time.Now().UnixMilli()
	batch := kmsg.RecordBatch{Magic: 2, ProducerID: id, FirstTimestamp: now, MaxTimestamp: now,
		NumRecords: 1, Records: record.AppendTo(nil)}
	encoded := batch.AppendTo(nil)
	batch.Length = int32(len(encoded) - lengthEnd)
	batch.CRC = int32(crc32.Checksum(encoded[crcEnd:], crc32.MakeTable(crc32.Castagnoli)))

	client := must(kgo.NewClient(seeds))
	defer client.Close()
	for ; ; time.Sleep(time.Second) {
		detail := must(kadm.NewClient(client).ListTopics(ctx, topic))[topic]
		request := kmsg.NewPtrProduceRequest()
		request.Acks = -1
		request.Topics = []kmsg.ProduceRequestTopic{{Topic: topic, TopicID: detail.ID,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch.AppendTo(nil)}}}}
		leader := client.Broker(int(detail.Partitions[0].Leader))
		result := must(request.RequestWith(ctx, leader)).Topics[0].Partitions[0]
		if err := kerr.ErrorForCode(result.ErrorCode); !kerr.IsRetriable(err) {
			fmt.Println(must(result.BaseOffset, err))
			return
		}
	}
}

func raiseEpochs(seeds kgo.Opt, epoch int32, topics []string) {
	const interval = 100 * time.Millisecond
	admin := kadm.NewClient(must(kgo.NewClient(seeds, kgo.MetadataMinAge(interval))))
	defer admin.Close()
	for ; ; time.Sleep(interval) {
		var rotated kadm.AlterPartitionAssignmentsReq
		var behind kadm.TopicsSet
		details := must(admin.ListTopics(ctx, topics...))
		details.EachPartition(func(it kadm.PartitionDetail) {
			if it.LeaderEpoch < epoch {
				rotated.Assign(it.Topic, it.Partition, slices.Concat(it.Replicas[1:], it.Replicas[:1]))
				behind.Add(it.Topic, it.Partition)
			}
		})
		if len(behind) > 0 {
			must(admin.AlterPartitionAssignments(ctx, rotated))
			must(admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, behind))
		} else if details.Error() == nil {
			return
		}
	}
}

func main() {
	seeds := kgo.SeedBrokers(strings.Split(os.Args[2], ",")...)
	number, topics := must(strconv.Atoi(os.Args[3])), os.Args[4:]
	switch os.Args[1] {
	case "consume":
		consume(seeds, number, topics)
	case "digest":
		digest(seeds, number, topics)
	case "produce":
		produce(seeds, int64(number), topics[0])
	case "raise-epochs":
		raiseEpochs(seeds, int32(number), topics)
	default:
		log.Fatalf("unknown command %s", os.Args[1])
	}
}
