// The load in the shape of the OpenMessaging Benchmark. EndToEnd.java has its clients. Each system
// runs without a pause, because background work would otherwise fall into the other system's rounds.

package main

import (
	"bufio"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// Each record is a request. Three Kafka brokers and the clients must not saturate two cores.
	endToEndRateDefault                    = 100
	endToEndWarmUpSeconds, endToEndSeconds = 40, 300
)

// delays has the ms from when each record was due until it was sent, acknowledged and consumed.
type delays struct{ sent, acknowledged, consumed []float64 }

func readDelays(output *bufio.Scanner, records int) (d delays, err error) {
	for len(d.sent) < records {
		var sent, acknowledged, consumed float64
		output.Scan()
		if _, err := fmt.Sscan(output.Text(), &sent, &acknowledged, &consumed); err != nil {
			return d, fmt.Errorf("the Java clients reported %d of %d records: %s", len(d.sent), records, output.Text())
		}
		d = delays{append(d.sent, sent/1e6), append(d.acknowledged, acknowledged/1e6), append(d.consumed, consumed/1e6)}
	}
	return d, nil
}

// between returns the latencies of a range of records.
func (d delays) between(first, end int) sample {
	s := sample{"send_max_ms": slices.Max(d.sent[first:end])}
	for prefix, values := range map[string][]float64{"": d.consumed, "produce_": d.acknowledged} {
		sorted := slices.Sorted(slices.Values(values[first:end]))
		for key, percent := range map[string]float64{"p50_ms": 50, "p99_ms": 99, "p999_ms": 99.9, "max_ms": 100} {
			s[prefix+key] = percentile(sorted, percent)
		}
	}
	return s
}

// backgroundWork returns the MB per broker that retention has deleted and that drave has packed.
func (t *topic) backgroundWork() (sample, error) {
	offsets, err := t.admin.ListStartOffsets(t.ctx, t.name)
	work := sample{}
	offsets.Each(func(it kadm.ListedOffset) { work["deleted_mb"] += float64(it.Offset) * 1024 / 1e6 })
	if err = errors.Join(err, offsets.Error()); err != nil || t.system == kafka {
		return work, err
	}
	packed, err := t.counter(t.ctx, "drave_storage_packed_bytes_total")
	work["packed_mb"] = packed / 1e6 / brokers
	return work, err
}

// createAgedTopic creates a topic in the state that a long load leaves. Both systems free space in
// steps of 16 MiB per partition, so each partition starts at a different distance from its next step.
func (s *side) createAgedTopic() (*topic, error) {
	const stepBytes, retainedBytes = 16 << 20, 512 << 10
	p, err := s.newProducer(load{partitions: 100, valueBytes: 1024,
		options: []kgo.Opt{uncompressed, kgo.ProducerBatchMaxBytes(128 << 10), kgo.RecordPartitioner(kgo.ManualPartitioner())},
		configs: []kmsg.CreateTopicsRequestTopicConfig{topicConfig("retention.bytes", retainedBytes), topicConfig("segment.bytes", stepBytes)}})
	if err != nil {
		return nil, err
	}
	defer p.client.Close()
	for i := range p.partitions {
		for range s.scaled((retainedBytes + i*stepBytes/p.partitions) / 1024) {
			p.client.Produce(s.ctx, &kgo.Record{Partition: int32(i), Value: randomBytes()[:1024]}, p.acknowledged)
		}
	}
	return p.topic, errors.Join(p.flush(), syncFileSystem(s.cluster.dir))
}

func endToEnd(s *side) (round, error) {
	return func() (sample, error) {
		t, err := s.createAgedTopic()
		if err != nil {
			return nil, err
		}
		measured, err := t.measureEndToEnd(s.scaled(endToEndSeconds))
		// The topic must cause no work while the next system is measured.
		s.deleteTopics(s.ctx, []*side{s})
		return measured, err
	}, nil
}

func (t *topic) measureEndToEnd(seconds int) (sample, error) {
	_, output, err := t.startJava("EndToEnd.java", strings.Join(t.addresses, ","), t.name, t.partitions,
		t.endToEndRate, t.scaled(endToEndWarmUpSeconds), seconds)
	if err != nil {
		return nil, err
	}
	await := func(line string) error {
		if output.Scan(); output.Text() != line {
			return fmt.Errorf("the Java clients failed in the warm-up: %s", output.Text())
		}
		return nil
	}
	if err := await("slowing"); err != nil {
		return nil, err
	}
	// These requests would delay measured records if they were sent later.
	workBefore, err := t.backgroundWork()
	if err = errors.Join(err, await("measuring")); err != nil {
		return nil, err
	}
	m := t.meter()
	line := t.recordTimeline(seconds)
	measured := m.sample()
	d, err := readDelays(output, seconds*t.endToEndRate)
	if err = errors.Join(err, t.ctx.Err()); err != nil {
		return nil, err
	}
	maps.Copy(measured, d.between(0, len(d.sent)))
	measured["of_offered_rate"] = 100 * float64(seconds) / (float64(seconds) + d.consumed[len(d.consumed)-1]/1000)
	for i, second := range line {
		maps.Copy(second, d.between(i*t.endToEndRate, (i+1)*t.endToEndRate))
	}
	work, err := t.backgroundWork()
	for key := range work {
		if measured[key] = work[key] - workBefore[key]; measured[key] == 0 && t.scale >= 1 {
			err = errors.Join(err, fmt.Errorf("%s is 0, but the load must include retention and packing", key))
		}
	}
	path := filepath.Join(t.profiles, t.system+"-end-to-end.csv")
	logf("  %s: the slowest seconds of %s:\n%s", t.system, path, line.slowest(5).csv())
	return measured, errors.Join(err, replaceFile(path, []byte(line.csv())))
}
