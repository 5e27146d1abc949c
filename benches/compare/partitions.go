// The loads that measure the cost of partitions. Each has new clusters.

package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// idleMemory measures the growth caused by a second topic. The first one has filled the caches.
func idleMemory(s *side) (round, error) {
	busy := smallBatches
	busy.partitions = s.scaled(200)
	return func() (sample, error) {
		var kib [2]float64
		for i := range kib {
			p, err := s.newProducer(busy)
			if err == nil {
				err = errors.Join(p.sendAll(2000*busy.partitions), sleep(s.ctx, s.settleTime), p.checkEndOffsets())
			}
			if err != nil {
				return nil, err
			}
			kib[i] = s.sum("status", "RssAnon:")
		}
		return sample{"replica_kib": (kib[1] - kib[0]) / float64(brokers*busy.partitions)}, nil
	}, nil
}

// firstWrite measures one record to each of 20 parked partitions, and then a second one to each.
func firstWrite(s *side) (round, error) {
	const partitions = 20
	p, err := s.newProducer(load{partitions: partitions, valueBytes: 100,
		options: []kgo.Opt{kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.ProducerLinger(0)}})
	return func() (sample, error) {
		if err := sleep(s.ctx, 3*time.Second); err != nil {
			return nil, err
		}
		var ms [2][]float64
		for i := range 2 * partitions {
			start := time.Now()
			if err := p.sendAll(1); err != nil {
				return nil, err
			}
			ms[i/partitions] = append(ms[i/partitions], 1000*time.Since(start).Seconds())
		}
		return sample{"running_ms": median(ms[1]), "wake_ms": median(ms[0]) - median(ms[1])}, p.checkEndOffsets()
	}, err
}

// Writes to each partition in turn. The default intervals would add up to 5 s to an outage.
var promptRetries = []kgo.Opt{kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.MetadataMinAge(100 * time.Millisecond),
	kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond })}

// manyPartitions measures a cluster of 100 topics, of which one is active.
func manyPartitions(s *side) (round, error) {
	active := load{partitions: s.scaled(1000), valueBytes: 100, options: promptRetries}
	return func() (sample, error) {
		start := time.Now()
		for range 99 {
			if _, err := s.createTopic(active.partitions); err != nil {
				return nil, err
			}
			if numberAfter("/proc/meminfo", "MemAvailable:") < 2<<20 {
				return nil, fmt.Errorf("less than 2 GiB of memory is left after %d partitions", len(s.topics)*active.partitions)
			}
		}
		p, err := s.newProducer(active)
		if err != nil {
			return nil, err
		}
		result := sample{"create_s": time.Since(start).Seconds()}
		writeToEach := func() error { return p.sendAll(active.partitions) }
		if err := errors.Join(writeToEach(), sleep(s.ctx, s.settleTime)); err != nil {
			return nil, err
		}
		result["idle_cores"] = s.idleCores(s.ctx, 5*s.roundTime) / brokers
		if _, err := p.paced(float64(active.partitions), 3*s.roundTime); err != nil {
			return nil, err
		}
		result["broker_gb"] = s.residentBytes() / 1e9 / brokers

		start = time.Now()
		s.killBroker(0)
		if err := writeToEach(); err != nil {
			return nil, err
		}
		result["failover_s"] = time.Since(start).Seconds()

		start = time.Now()
		if err := s.startBroker(0); err != nil {
			return nil, err
		}
		err = eventually(s.ctx, func() error { return errors.Join(writeToEach(), sleep(s.ctx, time.Second), p.checkInSync(1)) })
		result["restart_s"] = time.Since(start).Seconds()
		return result, errors.Join(err, writeToEach(), eventually(s.ctx, p.checkEndOffsets))
	}, nil
}

// checkInSync verifies that a broker answers, and reports all replicas of the topic as in sync.
func (t *topic) checkInSync(broker int) error {
	request := kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &t.name}}}
	response, err := request.RequestWith(t.ctx, t.client.Broker(broker))
	if err != nil {
		return err
	}
	isBehind := func(it kmsg.MetadataResponseTopicPartition) bool { return it.Leader < 0 || len(it.ISR) < brokers }
	if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != t.partitions ||
		slices.ContainsFunc(response.Topics[0].Partitions, isBehind) {
		return errors.New("some replicas are not in sync")
	}
	return nil
}

// topicCreation measures the CPU time of creating a topic, above the idle usage, in a small
// cluster and in a large one.
func topicCreation(s *side) (round, error) {
	const created = 40
	return func() (sample, error) {
		result := sample{}
		for i, wanted := range []int{100, 10_000} {
			for len(s.topics) < s.scaled(wanted) {
				var topics []kmsg.CreateTopicsRequestTopic
				for n := len(s.topics); n < min(s.scaled(wanted), len(s.topics)+500); n++ {
					topics = append(topics, kmsg.CreateTopicsRequestTopic{Topic: fmt.Sprint("filler-", n), NumPartitions: 1, ReplicationFactor: 1})
				}
				if _, err := s.createTopics(topics...); err != nil {
					return nil, err
				}
			}
			if err := sleep(s.ctx, s.settleTime); err != nil {
				return nil, err
			}
			idle, m := s.idleCores(s.ctx, 2*s.roundTime), s.meter()
			for n := range int32(created) {
				if _, err := s.createAssignedTopic(1, onlyOn(n%brokers+1)); err != nil {
					return nil, err
				}
			}
			s.waitUntilIdle(s.ctx, 2*time.Second)
			result[[]string{"small_cpu_ms", "large_cpu_ms"}[i]] = 1000 * (m.cpuSeconds() - idle*time.Since(m.start).Seconds()) / created
		}
		return result, nil
	}, nil
}
