// The loads that measure producers.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	kibRecords       = load{partitions: 6, valueBytes: 1024}
	keyed            = load{partitions: 100, valueBytes: 1024, hasKeys: true}
	noLinger         = load{partitions: 6, valueBytes: 1024, hasKeys: true, options: []kgo.Opt{kgo.ProducerLinger(0)}}
	uncompressed     = kgo.ProducerBatchCompression(kgo.NoCompression())
	keyedAtFullSpeed = load{partitions: 288, valueBytes: 1024, hasKeys: true,
		options: []kgo.Opt{kgo.ProducerLinger(time.Millisecond), kgo.ProducerBatchMaxBytes(16384), kgo.MaxBufferedRecords(1000)}}
	// One record of 600 bytes in each batch.
	smallBatches = load{partitions: 100, valueBytes: 600, options: []kgo.Opt{uncompressed, kgo.ProducerBatchMaxBytes(1000),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.MaxBufferedRecords(5000)}}
)

func (l load) withLeaderAck() load { l.isLeaderAck = true; return l }

// withProducer prepares a load whose rounds share one topic and one producer.
func withProducer(l load, measure func(*producer) (sample, error)) prepare {
	return func(s *side) (round, error) {
		p, err := s.newProducer(l)
		return func() (sample, error) { return measure(p) }, err
	}
}

// atFullSpeed prepares rounds of one producer. A fast machine would fill its disk, so a topic of
// 1.5 GB is replaced between two rounds.
func atFullSpeed(l load) prepare {
	return func(s *side) (round, error) {
		p, err := s.newProducer(l)
		return func() (_ sample, err error) {
			if p.storedBytes() > 1.5e9 {
				if p, err = p.replace(); err != nil {
					return nil, err
				}
			}
			return throughput(p)
		}, err
	}
}

// replace deletes the topic, and returns a producer that has written to a new one.
func (p *producer) replace() (*producer, error) {
	p.client.Close()
	if _, err := p.admin.DeleteTopic(p.ctx, p.name); err != nil {
		return nil, err
	}
	p.forgetTopic(p.name)
	next, err := p.newProducer(p.load)
	if err == nil {
		_, err = next.burst(p.roundTime / 10)
	}
	p.waitUntilFreed(p.ctx, []*side{p.side})
	return next, err
}

func throughput(p *producer) (sample, error) { return p.burst(p.roundTime) }

// burst sends at full speed. The time includes the last acknowledgement, and the CPU time also
// includes followers that catch up afterwards. Other producers of the topic can take part.
func (p *producer) burst(duration time.Duration, others ...*producer) (sample, error) {
	before, batches, m := p.storedBytes(), p.batches.Load(), p.meter()
	var group sync.WaitGroup
	failures := make([]error, len(others)+1)
	for i, it := range append([]*producer{p}, others...) {
		group.Go(func() {
			failures[i] = it.sendWhile(func(sent int) bool { return sent%16 != 0 || time.Since(m.start) < duration })
		})
	}
	group.Wait()
	if err := cmp.Or(failures...); err != nil {
		return nil, err
	}
	bytes, seconds := p.storedBytes()-before, time.Since(m.start).Seconds()
	s := m.sample()
	p.waitUntilIdle(p.ctx, time.Second)
	s["mb_s"] = bytes / 1e6 / seconds
	s["cpu_s_gb"] = m.cpuSeconds() / (bytes / 1e9)
	s["cpu_us_record"] = 1e6 * m.cpuSeconds() / (bytes / float64(p.load.valueBytes))
	s["batch_bytes"] = bytes / float64(p.batches.Load()-batches)
	return s, p.checkReplicated()
}

// manyProducers prepares producers with keys, which each write to all partitions at full speed.
func manyProducers(s *side) (round, error) {
	t, err := s.createTopic(keyedAtFullSpeed.partitions)
	if err != nil {
		return nil, err
	}
	producers, err := t.addProducers(keyedAtFullSpeed, 30)
	return func() (sample, error) { return producers[0].burst(s.roundTime, producers[1:]...) }, err
}

// atRetentionLimit prepares a full topic, in which each write makes the brokers delete as much.
func atRetentionLimit(s *side) (round, error) {
	segmentBytes := max(1<<20, s.scaled(16<<20)) // Kafka's minimum is 1 MiB.
	limitBytes, l := 4*segmentBytes, kibRecords
	l.configs = append(l.configs, topicConfig("retention.bytes", limitBytes), topicConfig("segment.bytes", segmentBytes))
	p, err := s.newProducer(l)
	if err != nil {
		return nil, err
	}
	// Kafka deletes whole segments, so it keeps up to one more than the limit.
	recordsMax := int64(l.partitions * (limitBytes + segmentBytes) / l.valueBytes)
	checkRetained := func() error {
		offsets, err := p.admin.ListStartOffsets(p.ctx, p.name)
		retained := p.records.Load()
		offsets.Each(func(it kadm.ListedOffset) { retained -= it.Offset })
		if err = errors.Join(err, offsets.Error()); err == nil && retained > recordsMax {
			err = fmt.Errorf("%d records are retained, but the limit allows %d", retained, recordsMax)
		}
		return err
	}
	return func() (sample, error) {
		// Both systems check the limit once per second.
		measured, err := p.burst(s.roundTime * 3 / 2)
		if err != nil {
			return nil, err
		}
		return measured, eventually(s.ctx, checkRetained)
	}, p.sendAll(int(recordsMax))
}

// slowFlushes compares the throughput on slow disks with that of the companion, which has none.
func slowFlushes(s *side) (round, error) {
	slow, err := atFullSpeed(kibRecords)(s)
	if err != nil {
		return nil, err
	}
	fast, err := atFullSpeed(kibRecords)(s.companion)
	return func() (sample, error) {
		measured, err := s.withAndWithout([]round{slow, fast})
		if err == nil {
			measured["of_fast_syncs"] = 100 * measured["mb_s"] / measured["without_mb_s"]
		}
		return measured, err
	}, err
}

// windowUse compares the throughput with the limit of five batches in each round trip.
func windowUse(roundTrip time.Duration) func(*producer) (sample, error) {
	return func(p *producer) (sample, error) {
		s, err := throughput(p)
		if err == nil {
			s["of_window"] = 100 * s["mb_s"] * 1e6 / (5 * s["batch_bytes"] / roundTrip.Seconds())
		}
		return s, err
	}
}

// The time for which a paced producer sends before it measures.
const leadIn = 200 * time.Millisecond

func (p *producer) paced(perSecond float64, duration time.Duration) (sample, error) {
	return p.pacedWhile(perSecond, func(measured int) bool { return measured < int(perSecond*duration.Seconds()) })
}

// pacedWhile sends at a fixed rate. A record's latency counts from the time at which it was due, so
// a stall cannot hide the records that it delays. more is given the number of measured records.
func (p *producer) pacedWhile(perSecond float64, more func(measured int) bool) (sample, error) {
	unmeasured := int(perSecond * leadIn.Seconds())
	latencies := make([]float64, 0, int(perSecond*p.roundTime.Seconds()))
	records, batches, requests := p.records.Load(), p.batches.Load(), p.requests.Load()
	var lock sync.Mutex
	var isBehind bool
	// A meter takes too long to create between two records, so only its CPU clock is read again.
	m := p.meter()
	start, cpu := time.Now(), 0.0
	for i := 0; (i <= unmeasured || more(i-unmeasured)) && !isBehind && p.failure.Load() == nil; i++ {
		due := start.Add(time.Duration(float64(i) / perSecond * float64(time.Second)))
		sleepUntil(due)
		if i == unmeasured {
			cpu = m.cpuSeconds()
		}
		p.send(func(record *kgo.Record, err error) {
			if i >= unmeasured {
				lock.Lock()
				latencies = append(latencies, 1000*time.Since(due).Seconds())
				lock.Unlock()
			}
			p.acknowledged(record, err)
		})
		isBehind = i > unmeasured && time.Since(due) > time.Second
	}
	if err := p.flush(); err != nil {
		return nil, err
	}
	cpu, seconds := m.cpuSeconds()-cpu, (time.Since(start) - leadIn).Seconds()
	s := m.sample()
	lock.Lock()
	defer lock.Unlock()
	slices.Sort(latencies)
	s["p50_ms"], s["p99_ms"] = percentile(latencies, 50), percentile(latencies, 99)
	s["cores"], s["cpu_us_record"] = cpu/seconds, 1e6*cpu/float64(len(latencies))
	s["of_offered_rate"] = 100 * float64(len(latencies)) / seconds / perSecond
	records = p.records.Load() - records
	s["batches_record"] = float64(p.batches.Load()-batches) / float64(records)
	requests = p.requests.Load() - requests
	s["requests_record"] = float64(requests) / float64(records)
	s[flushesPerRequest.key] = s["flushes"] / float64(requests)
	return s, p.checkReplicated()
}

// fixedRate prepares a paced producer, and consumers that each read all of its records.
func fixedRate(l load, perSecond float64, consumerCount int) prepare {
	return func(s *side) (round, error) {
		p, err := s.newProducer(l)
		if err != nil {
			return nil, err
		}
		caughtUp, err := p.follow(consumerCount, l.valueBytes)
		return func() (sample, error) {
			measured, err := p.paced(perSecond, s.roundTime)
			if err != nil {
				return nil, err
			}
			return measured, caughtUp()
		}, err
	}
}

// highestRate prepares a search for the highest rate with a p99 latency of at most limitMs. Each
// round starts from the result of the previous one.
func highestRate(l load, limitMs float64) prepare {
	return func(s *side) (round, error) {
		p, err := s.newProducer(l)
		rate := s.scale * 32_000
		return func() (sample, error) {
			var err error
			bytes, cpu := p.storedBytes(), s.cpuSeconds()
			rate, err = searchRate(rate, func(rate float64) (bool, error) {
				measured, err := p.paced(rate, s.roundTime*2/3)
				return measured["p99_ms"] <= limitMs, errors.Join(err, syncFileSystem(s.cluster.dir))
			})
			gb := (p.storedBytes() - bytes) / 1e9
			return sample{"records_s": rate, cpuPerGB.key: (s.cpuSeconds() - cpu) / gb}, err
		}, err
	}
}

// searchRate returns a sustained rate that is within 25% of one that was not sustained.
func searchRate(rate float64, isSustained func(float64) (bool, error)) (float64, error) {
	const precision = 1.25
	low, high, step := 0.0, math.Inf(1), precision
	for high > low*precision*1.001 {
		ok, err := isSustained(rate)
		switch {
		case err != nil:
			return 0, err
		case ok:
			low = rate
		case rate < 10:
			return 0, errors.New("no rate meets the latency limit")
		default:
			high = rate
		}
		switch {
		case low == 0:
			rate = high / step
		case math.IsInf(high, 1):
			rate = low * step
		default:
			rate = math.Sqrt(low * high)
		}
		step = min(step*step, precision*precision*precision*precision)
	}
	return low, nil
}
