// The load that measures follower fetch. Broker N is in rack N, and the consumer is in rack 1.

package main

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// A tracer has the client hooks that time each record from its producer to its consumer.
type tracer struct {
	start              time.Time
	lock               sync.Mutex
	latencies          []float64
	bytes, bytesInRack float64
}

// OnProduceRecordBuffered puts the time into the key, because a timestamp has only milliseconds.
func (t *tracer) OnProduceRecordBuffered(record *kgo.Record) {
	record.Key = binary.BigEndian.AppendUint64(nil, uint64(time.Since(t.start)))
}

func (t *tracer) OnFetchRecordBuffered(record *kgo.Record) {
	latency := time.Since(t.start) - time.Duration(binary.BigEndian.Uint64(record.Key))
	t.lock.Lock()
	defer t.lock.Unlock()
	t.latencies = append(t.latencies, 1000*latency.Seconds())
}

func (t *tracer) OnFetchBatchRead(broker kgo.BrokerMetadata, _ string, _ int32, batch kgo.FetchBatchMetrics) {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.bytes += float64(batch.CompressedBytes)
	if broker.NodeID == 1 {
		t.bytesInRack += float64(batch.CompressedBytes)
	}
}

// moveTo adds the figures since the previous call to a sample.
func (t *tracer) moveTo(s sample) {
	t.lock.Lock()
	defer t.lock.Unlock()
	slices.Sort(t.latencies)
	s["p50_ms"], s["p99_ms"] = percentile(t.latencies, 50), percentile(t.latencies, 99)
	s["in_rack"] = 100 * t.bytesInRack / t.bytes
	t.latencies, t.bytes, t.bytesInRack = nil, 0, 0
}

// followerFetch prepares two topics. Only the consumer of the first topic names its rack.
func followerFetch(perSecond float64) prepare {
	return func(s *side) (round, error) {
		var loads []round
		for _, rack := range []string{"1", ""} {
			trace, l := &tracer{start: time.Now()}, kibRecords
			l.options = []kgo.Opt{kgo.WithHooks(trace), kgo.ProducerLinger(time.Millisecond), kgo.RecordPartitioner(kgo.RoundRobinPartitioner())}
			p, err := s.newProducer(l)
			if err != nil {
				return nil, err
			}
			caughtUp, err := p.follow(1, l.valueBytes, kgo.WithHooks(trace), kgo.Rack(rack))
			if err != nil {
				return nil, err
			}
			loads = append(loads, func() (sample, error) {
				measured, err := p.paced(perSecond, 3*s.roundTime)
				if err == nil {
					err = caughtUp()
				}
				if err == nil {
					trace.moveTo(measured)
				}
				return measured, err
			})
		}
		return func() (sample, error) { return s.withAndWithout(loads) }, nil
	}
}
