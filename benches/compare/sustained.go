// The load that runs for minutes at the retention limit, and so includes all background work.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// In rounds, of which the last third is reported.
const sustainedRounds = 180

// createAgedTopic creates a topic in the state that a long load leaves. Both systems free space in
// steps of 16 MiB per partition, so each partition starts at a different distance from its next step.
func (s *side) createAgedTopic(partitions, retainedBytes int) (*topic, error) {
	const stepBytes = 16 << 20
	p, err := s.newProducer(load{partitions: partitions, valueBytes: 1024,
		options: []kgo.Opt{uncompressed, kgo.ProducerBatchMaxBytes(128 << 10), kgo.RecordPartitioner(kgo.ManualPartitioner())},
		configs: []kmsg.CreateTopicsRequestTopicConfig{topicConfig("retention.bytes", retainedBytes), topicConfig("segment.bytes", stepBytes)}})
	if err != nil {
		return nil, err
	}
	defer p.client.Close()
	// Each pass adds a batch to every partition that lacks one, so that a request has many batches.
	const batchRecords = 120
	for written := 0; written < s.scaled((retainedBytes+stepBytes)/1024); written += batchRecords {
		for i := range partitions {
			for range min(batchRecords, s.scaled((retainedBytes+i*stepBytes/partitions)/1024)-written) {
				p.client.Produce(s.ctx, &kgo.Record{Partition: int32(i), Value: randomBytes()[:1024]}, p.acknowledged)
			}
		}
	}
	return p.topic, errors.Join(p.flush(), syncFileSystem(s.cluster.dir))
}

// backgroundWork returns the MB per broker that retention has deleted and that drave has packed.
func (t *topic) backgroundWork() (sample, error) {
	offsets, err := t.admin.ListStartOffsets(t.ctx, t.name)
	work := sample{}
	offsets.Each(func(it kadm.ListedOffset) { work["deleted_mb"] += float64(it.Offset) * 1024 / 1e6 })
	if err = errors.Join(err, offsets.Error()); err != nil || isKafka(t.system) {
		return work, err
	}
	packed, err := t.counter(t.ctx, "drave_storage_packed_bytes_total")
	work["packed_mb"] = packed / 1e6 / brokers
	return work, err
}

// workBetween subtracts two results of backgroundWork. It fails without one of the required kinds.
func workBetween(before, after sample, required []metric) (work sample, err error) {
	work = sample{}
	for key := range after {
		work[key] = after[key] - before[key]
	}
	for _, m := range required {
		if mb, applies := work[m.key]; applies && mb <= 0 {
			err = errors.Join(err, fmt.Errorf("%s is 0, so the load lacks its background work", m.key))
		}
	}
	return work, err
}

// followInGroups starts groups of one consumer at the end of the topic. Each reads all new records.
func (t *topic) followInGroups(count, valueBytes int) (consumers []*consumer, err error) {
	ends, err := t.admin.ListEndOffsets(t.ctx, t.name)
	if err = errors.Join(err, ends.Error()); err != nil {
		return nil, err
	}
	for i := range count {
		group, c := fmt.Sprint(t.name, "-group-", i), &consumer{topic: t, next: make([]int64, t.partitions)}
		ends.Each(func(it kadm.ListedOffset) { c.next[it.Partition] = it.Offset })
		c.read.Store(t.records.Load())
		// The first commit can precede the coordinator's topic.
		if err := eventually(t.ctx, func() error { return t.admin.CommitAllOffsets(t.ctx, group, ends.Offsets()) }); err != nil {
			return nil, err
		}
		if c.client, err = t.newClient(kgo.ConsumerGroup(group), kgo.ConsumeTopics(t.name)); err != nil {
			return nil, err
		}
		consumers = append(consumers, c)
		go c.pollUntilFailure(valueBytes)
	}
	return consumers, nil
}

// sustained runs one system at a time, and deletes its topic before the next system begins.
func sustained(s *side) (round, error) {
	return func() (sample, error) {
		t, err := s.createAgedTopic(keyedAtFullSpeed.partitions, 2<<20)
		if err != nil {
			return nil, err
		}
		measured, err := t.measureSustained(max(1, int(sustainedRounds/3*s.roundTime.Seconds())))
		s.deleteTopics(s.ctx, []*side{s})
		return measured, err
	}, nil
}

// measureSustained runs the load for three periods of this many seconds.
func (t *topic) measureSustained(period int) (sample, error) {
	producers, err := t.addProducers(keyedAtFullSpeed, 30)
	if err != nil {
		return nil, err
	}
	consumers, err := t.followInGroups(2, keyedAtFullSpeed.valueBytes)
	if err != nil {
		return nil, err
	}
	// The groups have joined when they have read a record.
	if err := errors.Join(producers[0].sendAll(1), t.waitForConsumers(consumers)); err != nil {
		return nil, err
	}
	var group sync.WaitGroup
	var isOver atomic.Bool
	failures := make([]error, len(producers))
	for i, p := range producers {
		group.Go(func() { failures[i] = p.sendWhile(func(int) bool { return !isOver.Load() }) })
	}
	first, line := t.measurePeriod(period)
	line = line.then(t.recordTimeline(period))
	workBefore, errBefore := t.backgroundWork()
	measured, last := t.measurePeriod(period)
	measured["first_mb_s"] = first[rate.key]
	measured["lag_mb"] = float64(max(0, t.records.Load()-min(consumers[0].read.Load(), consumers[1].read.Load()))) * 1024 / 1e6
	workAfter, errAfter := t.backgroundWork()
	measured["disk_gb"], err = allocatedBytes(t.cluster.dir)
	measured["disk_gb"] /= 1e9 * brokers
	isOver.Store(true)
	group.Wait()
	if err = cmp.Or(context.Cause(t.ctx), cmp.Or(failures...), errBefore, errAfter, err); err != nil {
		return nil, err
	}
	var required []metric
	if t.scale >= 1 && period >= sustainedRounds/3 {
		required = []metric{deleted, packed}
	}
	work, err := workBetween(workBefore, workAfter, required)
	if err = errors.Join(err, t.waitForConsumers(consumers), t.checkEndOffsets()); err != nil {
		return nil, err
	}
	for _, c := range consumers {
		c.stop()
	}
	for _, p := range producers {
		p.client.Close()
	}
	left, err := t.remainingWork()
	maps.Copy(measured, work)
	maps.Copy(measured, left)
	line = line.then(last)
	t.costs = line.costs()
	return measured, errors.Join(err, replaceFile(filepath.Join(t.profiles, t.system+"-sustained.csv"), []byte(line.csv())))
}

// measurePeriod observes producers that are already running.
func (t *topic) measurePeriod(seconds int) (sample, timeline) {
	records, m := t.records.Load(), t.meter()
	line := t.recordTimeline(seconds)
	return m.perByte(1024 * float64(t.records.Load()-records)), line
}

// remainingWork measures the writes that follow a load, until the disk has been quiet for 5 s or
// --settle has passed. Kafka's dirty pages count, as do drave's packing and garbage collection.
func (s *side) remainingWork() (sample, error) {
	const quietTime, quietBytesPerSecond = 5 * time.Second, 1e6
	start, cpu := time.Now(), s.cpuSeconds()
	first, err := deviceWrittenBytes(s.cluster.dir)
	left, previous := sample{"left_s": 0, "left_written_mb": 0, "left_cpu_s": 0}, first
	for busy := start; err == nil && time.Since(busy) < quietTime && time.Since(start) < s.settleTime; {
		err = errors.Join(sleep(s.ctx, time.Second), syncFileSystem(s.cluster.dir))
		written, unknown := deviceWrittenBytes(s.cluster.dir)
		if err = errors.Join(err, unknown); written-previous > quietBytesPerSecond {
			busy = time.Now()
			left = sample{"left_s": busy.Sub(start).Seconds(), "left_written_mb": (written - first) / 1e6 / brokers, "left_cpu_s": s.cpuSeconds() - cpu}
		}
		previous = written
	}
	return left, err
}
