// The loads that measure work which brokers do without clients: reassignment and log compaction.

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// replicaBytes returns the size of partition 0 on each broker that has a replica.
func (t *topic) replicaBytes() (map[int32]float64, error) {
	dirs, err := t.admin.DescribeAllLogDirs(t.ctx, kadm.TopicsSet{t.name: {0: {}}})
	sizes := map[int32]float64{}
	dirs.Each(func(dir kadm.DescribedLogDir) {
		dir.Topics.Each(func(it kadm.DescribedLogDirPartition) { sizes[it.Broker] += float64(it.Size) })
	})
	return sizes, err
}

// checkReplicas verifies that partition 0 has exactly these replicas, and that all are in sync.
func (t *topic) checkReplicas(wanted []int32) error {
	request := kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &t.name}}}
	response, err := request.RequestWith(t.ctx, t.client.Broker(int(wanted[0])))
	if err != nil {
		return err
	}
	for _, topic := range response.Topics {
		for _, it := range topic.Partitions {
			if slices.Equal(it.Replicas, wanted) && slices.Equal(slices.Sorted(slices.Values(it.ISR)), wanted) {
				return nil
			}
		}
	}
	return fmt.Errorf("the replicas and the ISR are not %v", wanted)
}

// moveReplica prepares a partition on brokers 1 and 2. Each round moves its follower to the broker
// that has no replica.
func moveReplica(s *side) (round, error) {
	replicas := []int32{1, 2}
	t, err := s.createAssignedTopic(1, func(int) []int32 { return replicas })
	if err != nil {
		return nil, err
	}
	p, err := t.addProducer(largeBatches)
	if err == nil {
		err = errors.Join(p.fill(500e6), s.displaceCache())
	}
	return func() (sample, error) {
		if err := evict(s.cluster.dir); err != nil {
			return nil, err
		}
		source, target := replicas[1], 5-replicas[1]
		replicas = []int32{1, target}
		m := s.meter()
		responses, err := s.admin.AlterPartitionAssignments(s.ctx, kadm.AlterPartitionAssignmentsReq{t.name: {0: replicas}})
		if err = errors.Join(err, responses.Error()); err != nil {
			return nil, err
		}
		if err := eventually(s.ctx, func() error { return t.checkReplicas(replicas) }); err != nil {
			return nil, err
		}
		measured := m.perByte(p.storedBytes())
		if err := p.readAgain(); err != nil {
			return nil, err
		}
		// The next round must copy everything again.
		return measured, eventually(s.ctx, func() error {
			sizes, err := t.replicaBytes()
			if err == nil && (sizes[target] < p.storedBytes() || sizes[source] > 0) {
				err = fmt.Errorf("after a move from broker %d to %d, the replicas have these sizes: %v", source, target, sizes)
			}
			return errors.Join(err, t.checkEndOffsets())
		})
	}, err
}

// hurryCleaners shortens the 15 s for which both systems' log cleaners sleep, until the row ends.
func (s *side) hurryCleaners() error {
	alter := func(ctx context.Context, op kadm.IncrementalOp, value *string) error {
		responses, err := s.admin.AlterBrokerConfigs(ctx, []kadm.AlterConfig{{Op: op, Name: "log.cleaner.backoff.ms", Value: value}})
		for _, it := range responses {
			err = errors.Join(err, it.Err)
		}
		return err
	}
	s.restore = func(ctx context.Context) error { return alter(ctx, kadm.DeleteConfig, nil) }
	return alter(s.ctx, kadm.SetConfig, new("50"))
}

const valuesPerKey = 10

// compaction prepares rounds that each write a new topic, and then enable its compaction.
func compaction(s *side) (round, error) {
	keys := s.scaled(300_000_000 / 1024 / valuesPerKey)
	return func() (sample, error) {
		p, err := s.writeKeys(keys)
		if err != nil {
			return nil, err
		}
		defer p.client.Close()
		checkPasses, err := s.expectPasses()
		if err != nil {
			return nil, err
		}
		s.waitUntilIdle(s.ctx, time.Second)
		m := s.meter()
		responses, err := s.admin.AlterTopicConfigs(s.ctx, []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("compact")}}, p.name)
		for _, it := range responses {
			err = errors.Join(err, it.Err)
		}
		if err != nil {
			return nil, err
		}
		err = eventually(s.ctx, func() error {
			sizes, err := p.replicaBytes()
			for broker := int32(1); broker <= brokers && err == nil; broker++ {
				if size := sizes[broker]; size == 0 || size > 1.5*p.storedBytes()/valuesPerKey {
					err = fmt.Errorf("the replicas are not compacted, and have these sizes: %v", sizes)
				}
			}
			if err != nil {
				return err
			}
			return checkPasses()
		})
		if err != nil {
			return nil, err
		}
		return m.perByte(p.storedBytes()), p.checkCompacted(keys)
	}, s.hurryCleaners()
}

// expectPasses returns a check that each drave broker has finished one more compaction. Its replicas
// shrink earlier, because they delete replaced records before they rewrite the remaining ones.
func (s *side) expectPasses() (func() error, error) {
	if isKafka(s.system) {
		return func() error { return nil }, nil
	}
	const series = "drave_cleaner_rounds_total"
	before, err := s.counter(s.ctx, series)
	return func() error {
		now, err := s.counter(s.ctx, series)
		if err == nil && now < before+brokers {
			err = fmt.Errorf("only %v brokers have finished their compaction", now-before)
		}
		return err
	}, err
}

// writeKeys cycles through the keys in a new partition. Kafka does not compact its active segment,
// so these records are older than segment.ms, and a last record with a new key rolls the segment.
func (s *side) writeKeys(keys int) (*producer, error) {
	t, err := s.createTopic(1, topicConfig("segment.ms", int(time.Hour.Milliseconds())), topicConfig("segment.bytes", 1<<30))
	if err != nil {
		return nil, err
	}
	p := &producer{topic: t, load: largeBatches}
	if p.client, err = t.newClient(kgo.DefaultProduceTopic(t.name), uncompressed); err != nil {
		return nil, err
	}
	send := func(key int, timestamp time.Time) {
		p.client.Produce(s.ctx, &kgo.Record{Key: binary.BigEndian.AppendUint64(nil, uint64(key)), Timestamp: timestamp,
			Value: randomBytes()[key%1024*1024:][:1024]}, p.acknowledged)
	}
	old := time.Now().Add(-2 * time.Hour)
	for i := range keys * valuesPerKey {
		send(i%keys, old)
	}
	err = p.flush()
	send(keys, time.Now())
	return p, errors.Join(err, p.flush(), syncFileSystem(s.cluster.dir), t.checkEndOffsets())
}

// checkCompacted verifies that a consumer reads the newest record of each key, and no other.
func (p *producer) checkCompacted(keys int) error {
	c, err := p.newConsumer()
	if err != nil {
		return err
	}
	defer c.client.Close()
	for c.next[0] = int64(keys * (valuesPerKey - 1)); c.next[0] < p.records.Load() && err == nil; {
		err = c.poll(p.load.valueBytes)
	}
	return err
}
