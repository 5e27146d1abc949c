// The loads with a fixed request shape. A producer library sends larger batches to a slower broker,
// which hides the cost of a batch. These loads build their own requests, and have one in flight.

package main

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const fixedValueBytes = 1024

// A shape describes Produce requests in which each batch has one record and its own partition.
type shape struct {
	// Each of the first brokers leads an equal share of the partitions, a multiple of batches.
	leaders, partitions int
	batches             int
	// The rate leaves CPU time unused, and sets the time between the writes to a partition.
	requestsPerSecond float64
}

func (sh shape) leader(partition int) int32 { return int32(partition%sh.leaders + 1) }

// partitionsOf returns the partitions of a request, which have one leader. The requests cycle
// through the leaders, and through the partitions of each.
func (sh shape) partitionsOf(request int) (partitions []int) {
	for i := range sh.batches {
		position := (request/sh.leaders*sh.batches + i) % (sh.partitions / sh.leaders)
		partitions = append(partitions, position*sh.leaders+request%sh.leaders)
	}
	return partitions
}

// A fixedProducer is an idempotent producer with acks=all.
type fixedProducer struct {
	*topic
	shape      shape
	producerID int64
	epoch      int16
	sent       int
	sequences  []int32
}

// createLedTopic returns when each partition has the leader that the shape gives it.
func (s *side) createLedTopic(sh shape) (*topic, error) {
	t, err := s.createAssignedTopic(sh.partitions, func(partition int) []int32 {
		leader := sh.leader(partition)
		return []int32{leader, leader%brokers + 1, (leader+1)%brokers + 1}
	})
	if err != nil {
		return nil, err
	}
	return t, eventually(s.ctx, func() error { return t.checkLeaders(sh) })
}

func (s *side) newFixedProducer(sh shape) (*fixedProducer, error) {
	t, err := s.createLedTopic(sh)
	if err != nil {
		return nil, err
	}
	p := &fixedProducer{topic: t, shape: sh, sequences: make([]int32, sh.partitions)}
	return p, eventually(s.ctx, func() error {
		response, err := kmsg.NewPtrInitProducerIDRequest().RequestWith(s.ctx, s.client)
		if err != nil {
			return err
		}
		p.producerID, p.epoch = response.ProducerID, response.ProducerEpoch
		return kerr.ErrorForCode(response.ErrorCode)
	})
}

func (t *topic) checkLeaders(sh shape) error {
	request := kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &t.name}}}
	response, err := request.RequestWith(t.ctx, t.client)
	if err != nil {
		return err
	}
	for _, topic := range response.Topics {
		for _, it := range topic.Partitions {
			if wanted := sh.leader(int(it.Partition)); it.Leader != wanted {
				return fmt.Errorf("broker %d leads partition %d, instead of broker %d", it.Leader, it.Partition, wanted)
			}
		}
	}
	return nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encodeBatch returns an uncompressed batch with one record.
func encodeBatch(producerID int64, epoch int16, sequence int32, value []byte) []byte {
	const lengthEnd, crcStart, crcEnd = 12, 17, 21
	record, now := kmsg.Record{Value: value}, time.Now().UnixMilli()
	record.Length = int32(len(record.AppendTo(nil)) - 1) // A length of 0 takes one byte.
	batch := kmsg.RecordBatch{PartitionLeaderEpoch: -1, Magic: 2, FirstTimestamp: now, MaxTimestamp: now,
		ProducerID: producerID, ProducerEpoch: epoch, FirstSequence: sequence, NumRecords: 1, Records: record.AppendTo(nil)}
	bytes := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(bytes[lengthEnd-4:], uint32(len(bytes)-lengthEnd))
	binary.BigEndian.PutUint32(bytes[crcStart:], crc32.Checksum(bytes[crcEnd:], castagnoli))
	return bytes
}

// produce sends the next request, and waits for its response.
func (p *fixedProducer) produce() error {
	partitions := p.shape.partitionsOf(p.sent)
	topic := kmsg.ProduceRequestTopic{Topic: p.name, TopicID: p.id}
	for i, partition := range partitions {
		at := (p.sent*p.shape.batches + i) * fixedValueBytes % poolBytes
		topic.Partitions = append(topic.Partitions, kmsg.ProduceRequestTopicPartition{Partition: int32(partition),
			Records: encodeBatch(p.producerID, p.epoch, p.sequences[partition], randomBytes()[at:at+fixedValueBytes])})
		p.sequences[partition]++
	}
	p.sent++
	request := kmsg.ProduceRequest{Acks: -1, TimeoutMillis: 30_000, Topics: []kmsg.ProduceRequestTopic{topic}}
	response, err := request.RequestWith(p.ctx, p.client.Broker(int(p.shape.leader(partitions[0]))))
	if err != nil {
		return err
	}
	for _, topic := range response.Topics {
		for _, it := range topic.Partitions {
			if err := kerr.ErrorForCode(it.ErrorCode); err != nil {
				return fmt.Errorf("producing to partition %d: %w", it.Partition, err)
			}
			p.records.Add(1)
		}
	}
	return nil
}

// send sends a number of requests, each when it is due and the previous one has its response. It
// returns their response times in ms.
func (p *fixedProducer) send(requests int) (latencies []float64, err error) {
	start := time.Now()
	for i := 0; i < requests && err == nil; i++ {
		sleepUntil(start.Add(time.Duration(float64(i) / p.shape.requestsPerSecond * float64(time.Second))))
		sent := time.Now()
		err = p.produce()
		latencies = append(latencies, 1000*time.Since(sent).Seconds())
	}
	return latencies, err
}

// fixedLoad prepares requests of one shape, and three consumers that each read all records.
func fixedLoad(sh shape) prepare {
	return func(s *side) (round, error) {
		p, err := s.newFixedProducer(sh)
		if err != nil {
			return nil, err
		}
		caughtUp, err := p.follow(3, fixedValueBytes)
		if err == nil {
			// The first write to a partition costs more than the others.
			_, err = p.send(sh.partitions / sh.batches)
		}
		return func() (sample, error) {
			requests, m := max(1, int(sh.requestsPerSecond*s.roundTime.Seconds())), s.meter()
			latencies, err := p.send(requests)
			if err == nil {
				err = caughtUp()
			}
			if err != nil {
				return nil, err
			}
			cpu, measured := m.cpuSeconds(), m.sample()
			measured["cpu_ms_request"] = 1000 * cpu / float64(requests)
			measured[flushesPerRequest.key] = measured["flushes"] / float64(requests)
			measured["response_ms"] = median(latencies)
			return measured, p.checkEndOffsets()
		}, err
	}
}
