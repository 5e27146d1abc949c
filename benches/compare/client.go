// Topics, producers and consumers, with franz-go. Every load checks the number of its records.

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Record values are slices of a pool that is much larger than a batch.
const poolBytes = 8 << 20

var randomBytes = sync.OnceValue(func() []byte {
	pool := make([]byte, poolBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(pool)
	return pool
})

var jsonBytes = sync.OnceValue(func() (pool []byte) {
	random := rand.New(rand.NewPCG(1, 1))
	for len(pool) < poolBytes {
		pool = fmt.Appendf(pool, `{"order":%d,"customer":"customer-%d","status":"%s","amount":%.2f,"currency":"EUR"},`,
			random.Uint32(), random.IntN(10_000), []string{"created", "paid", "shipped"}[random.IntN(3)], 500*random.Float64())
	}
	return pool[:poolBytes]
})

var topicCount atomic.Int64

type topic struct {
	*side
	name       string
	id         kadm.TopicID
	partitions int
	// The number of acknowledged records.
	records atomic.Int64
	// The batches that the brokers have accepted from producers, and the Produce requests.
	batches, requests atomic.Int64
}

// createTopic creates a topic with three replicas. It returns when all leaders answer.
func (s *side) createTopic(partitions int, configs ...kmsg.CreateTopicsRequestTopicConfig) (*topic, error) {
	return s.create(partitions, kmsg.CreateTopicsRequestTopic{NumPartitions: int32(partitions), ReplicationFactor: brokers, Configs: configs})
}

// createAssignedTopic is createTopic with the given replicas. The first is the preferred leader.
func (s *side) createAssignedTopic(partitions int, replicas func(partition int) []int32) (*topic, error) {
	wanted := kmsg.CreateTopicsRequestTopic{NumPartitions: -1, ReplicationFactor: -1}
	for i := range partitions {
		wanted.ReplicaAssignment = append(wanted.ReplicaAssignment,
			kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: replicas(i)})
	}
	return s.create(partitions, wanted)
}

func onlyOn(broker int32) func(int) []int32 { return func(int) []int32 { return []int32{broker} } }

func topicConfig(name string, value int) kmsg.CreateTopicsRequestTopicConfig {
	return kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: new(fmt.Sprint(value))}
}

func (s *side) create(partitions int, wanted kmsg.CreateTopicsRequestTopic) (*topic, error) {
	t := &topic{side: s, name: fmt.Sprintf("bench-%d", topicCount.Add(1)), partitions: partitions}
	wanted.Topic = t.name
	if s.system == kafkaFsync {
		wanted.Configs = append(wanted.Configs, topicConfig("flush.messages", 1))
	}
	ids, err := s.createTopics(wanted)
	if err != nil {
		return nil, err
	}
	t.id = ids[0]
	return t, eventually(s.ctx, t.checkEndOffsets)
}

func (s *side) createTopics(topics ...kmsg.CreateTopicsRequestTopic) (ids []kadm.TopicID, err error) {
	request := kmsg.CreateTopicsRequest{Topics: topics, TimeoutMillis: 120_000}
	response, err := request.RequestWith(s.ctx, s.client)
	if err != nil {
		return nil, err
	}
	for _, it := range response.Topics {
		if it.ErrorCode != 0 {
			return nil, fmt.Errorf("creating %s: %w", it.Topic, kerr.ErrorForCode(it.ErrorCode))
		}
		ids, s.topics = append(ids, it.TopicID), append(s.topics, it.Topic)
	}
	return ids, nil
}

// forgetTopic keeps a topic from being deleted at the end of the row.
func (c *cluster) forgetTopic(name string) {
	c.topics = slices.DeleteFunc(c.topics, func(it string) bool { return it == name })
}

// checkEndOffsets verifies that the topic has exactly the acknowledged records.
func (t *topic) checkEndOffsets() error {
	offsets, err := t.admin.ListEndOffsets(t.ctx, t.name)
	if err = errors.Join(err, offsets.Error()); err != nil {
		return err
	}
	var stored int64
	offsets.Each(func(it kadm.ListedOffset) { stored += it.Offset })
	if len(offsets[t.name]) != t.partitions || stored != t.records.Load() {
		return fmt.Errorf("%d partitions have %d records, but %d were acknowledged", len(offsets[t.name]), stored, t.records.Load())
	}
	return nil
}

// checkReplicated is checkEndOffsets for a producer that may not wait for the followers.
func (p *producer) checkReplicated() error {
	if p.load.isLeaderAck {
		return eventually(p.ctx, p.checkEndOffsets)
	}
	return p.checkEndOffsets()
}

// A load describes the records of a producer, and the options that differ from franz-go's defaults.
type load struct {
	partitions, valueBytes int
	// JSON text instead of random bytes.
	isJSON bool
	// Unique keys, which spread consecutive records over all partitions.
	hasKeys bool
	// acks=1, which excludes idempotence.
	isLeaderAck bool
	options     []kgo.Opt
	configs     []kmsg.CreateTopicsRequestTopicConfig
}

type producer struct {
	*topic
	load    load
	client  *kgo.Client
	sent    int
	failure atomic.Pointer[error]
}

// newProducer creates a topic and a connected producer for it.
func (s *side) newProducer(l load) (*producer, error) {
	t, err := s.createTopic(l.partitions, l.configs...)
	if err != nil {
		return nil, err
	}
	return t.addProducer(l)
}

func (t *topic) addProducer(l load) (p *producer, err error) {
	// Producers that started at the same key would write to the same partitions at the same time.
	p = &producer{topic: t, load: l, sent: int(t.records.Load()) << 32}
	options := append([]kgo.Opt{kgo.DefaultProduceTopic(t.name), kgo.WithHooks(p)}, l.options...)
	if l.isLeaderAck {
		options = append(options, kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite(), kgo.MaxProduceRequestsInflightPerBroker(5))
	}
	p.client, err = t.newClient(options...)
	if err != nil {
		return nil, err
	}
	return p, p.sendAll(1)
}

func (t *topic) addProducers(l load, count int) (producers []*producer, err error) {
	producers = make([]*producer, count)
	for i := 0; i < count && err == nil; i++ {
		producers[i], err = t.addProducer(l)
	}
	return producers, err
}

// newClient creates a client that is closed at the end of the row.
func (s *side) newClient(options ...kgo.Opt) (*kgo.Client, error) {
	options = append(options, kgo.SeedBrokers(s.addresses...))
	if s.tls != nil {
		options = append(options, kgo.SeedBrokers(s.tlsAddresses...), kgo.DialTLSConfig(s.tls))
	}
	client, err := kgo.NewClient(options...)
	if err == nil {
		// Only closing the client ends a Produce call that waits for records in flight.
		context.AfterFunc(s.ctx, client.Close)
	}
	return client, err
}

func (p *producer) OnProduceBatchWritten(_ kgo.BrokerMetadata, _ string, _ int32, _ kgo.ProduceBatchMetrics) {
	p.batches.Add(1)
}

func (p *producer) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Produce) {
		p.requests.Add(1)
	}
}

func (p *producer) acknowledged(_ *kgo.Record, err error) {
	if err == nil {
		p.records.Add(1)
	} else {
		p.failure.CompareAndSwap(nil, new(err))
	}
}

func (p *producer) send(promise func(*kgo.Record, error)) {
	pool := randomBytes()
	if p.load.isJSON {
		pool = jsonBytes()
	}
	at := int(uint32(p.sent)) * p.load.valueBytes % (poolBytes - p.load.valueBytes)
	record := &kgo.Record{Value: pool[at : at+p.load.valueBytes]}
	if p.load.hasKeys {
		record.Key = binary.BigEndian.AppendUint64(nil, uint64(p.sent))
	}
	p.sent++
	p.client.Produce(context.Background(), record, promise)
}

// flush waits for all acknowledgements, and fails if any record has failed.
func (p *producer) flush() error {
	if err := p.client.Flush(p.ctx); err != nil {
		return err
	}
	if failure := p.failure.Load(); failure != nil {
		return fmt.Errorf("producing: %w", *failure)
	}
	return p.ctx.Err()
}

// sendWhile sends at full speed, and then flushes. more is given the number of records so far.
func (p *producer) sendWhile(more func(sent int) bool) error {
	promise := p.acknowledged
	for sent := 0; more(sent) && p.failure.Load() == nil; sent++ {
		p.send(promise)
	}
	return p.flush()
}

func (p *producer) sendAll(records int) error {
	return p.sendWhile(func(sent int) bool { return sent < records })
}

// A consumer reads all partitions of a topic.
type consumer struct {
	*topic
	client     *kgo.Client
	next       []int64
	read       atomic.Int64
	firstFetch atomic.Pointer[time.Time]
	isStopped  atomic.Bool
}

func (t *topic) newConsumer(options ...kgo.Opt) (*consumer, error) {
	return t.newConsumerAt(make([]int64, t.partitions), options...)
}

func (t *topic) newConsumerAt(next []int64, options ...kgo.Opt) (c *consumer, err error) {
	c = &consumer{topic: t, next: next}
	offsets := map[int32]kgo.Offset{}
	for i := range int32(t.partitions) {
		offsets[i] = kgo.NewOffset().At(next[i])
	}
	c.client, err = t.newClient(append(options, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{t.name: offsets}), kgo.WithHooks(c))...)
	return c, err
}

func (c *consumer) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Fetch) && c.firstFetch.Load() == nil {
		c.firstFetch.CompareAndSwap(nil, new(time.Now()))
	}
}

// poll reads the next records, and fails at a gap, a duplicate or a value of the wrong size.
func (c *consumer) poll(valueBytes int) error {
	fetches := c.client.PollFetches(c.ctx)
	if err := fetches.Err(); err != nil {
		return fmt.Errorf("consuming, after %d of %d records: %w", c.read.Load(), c.records.Load(), err)
	}
	for record := range fetches.RecordsAll() {
		if next := c.next[record.Partition]; record.Offset != next || len(record.Value) != valueBytes {
			return fmt.Errorf("partition %d returned %d bytes at offset %d, instead of %d bytes at offset %d",
				record.Partition, len(record.Value), record.Offset, valueBytes, next)
		}
		c.next[record.Partition]++
	}
	c.read.Add(int64(fetches.NumRecords()))
	return nil
}

// follow starts consumers that each read all records. caughtUp waits until they have done so.
func (t *topic) follow(count, valueBytes int, options ...kgo.Opt) (caughtUp func() error, err error) {
	var consumers []*consumer
	for range count {
		c, err := t.newConsumer(options...)
		if err != nil {
			return nil, err
		}
		consumers = append(consumers, c)
		go c.pollUntilFailure(valueBytes)
	}
	return func() error { return t.waitForConsumers(consumers) }, nil
}

// pollUntilFailure fails the side, unless the consumer is stopped first.
func (c *consumer) pollUntilFailure(valueBytes int) {
	var err error
	for err == nil {
		err = c.poll(valueBytes)
	}
	if !c.isStopped.Load() {
		c.cancel(err)
	}
}

func (c *consumer) stop() {
	c.isStopped.Store(true)
	c.client.Close()
}

// waitForConsumers returns when each consumer has read all acknowledged records.
func (t *topic) waitForConsumers(consumers []*consumer) error {
	return eventually(t.ctx, func() error {
		for _, c := range consumers {
			if c.read.Load() != t.records.Load() {
				return fmt.Errorf("a consumer read %d of %d records", c.read.Load(), t.records.Load())
			}
		}
		return nil
	})
}

// readAndClose reads at least this many records, and returns the time from the first fetch.
func (c *consumer) readAndClose(records int64, valueBytes int) (time.Duration, error) {
	defer c.client.Close()
	for c.read.Load() < records {
		if err := c.poll(valueBytes); err != nil {
			return 0, err
		}
	}
	return time.Since(*c.firstFetch.Load()), nil
}

// readAll reads the producer's topic with a new client, and returns the time from its first fetch.
func (p *producer) readAll(options ...kgo.Opt) (time.Duration, error) {
	c, err := p.newConsumer(options...)
	if err != nil {
		return 0, err
	}
	duration, err := c.readAndClose(p.records.Load(), p.load.valueBytes)
	if err == nil && c.read.Load() != p.records.Load() {
		err = fmt.Errorf("read %d records, but %d were written", c.read.Load(), p.records.Load())
	}
	return duration, err
}

func (p *producer) storedBytes() float64 {
	return float64(p.records.Load()) * float64(p.load.valueBytes)
}
