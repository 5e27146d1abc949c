// The load of a share group.

package main

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func (s *side) startSharingAtEarliest(group string) error {
	request := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: new("earliest")}}}}}
	response, err := request.RequestWith(s.ctx, s.client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Resources[0].ErrorCode)
}

// A shareGroup has the name of its topic.
type shareGroup struct {
	*topic
	members  []*kgo.Client
	lock     sync.Mutex
	accepted map[[2]int64]bool
}

// accept returns when the group has accepted at least this many records in all, and the brokers have
// confirmed that. It fails if a record is delivered again.
func (g *shareGroup) accept(total int) error {
	ctx, finish := context.WithCancel(g.ctx)
	defer finish()
	var group sync.WaitGroup
	for _, member := range g.members {
		group.Go(func() {
			for ctx.Err() == nil {
				fetches := member.PollFetches(ctx)
				if err := fetches.Err(); err != nil && ctx.Err() == nil {
					g.cancel(fmt.Errorf("consuming: %w", err))
				}
				member.MarkAcks(kgo.AckAccept)
				if g.count(fetches) >= total {
					finish()
				}
			}
			_ = member.FlushAcks(g.ctx)
		})
	}
	group.Wait()
	return context.Cause(g.ctx)
}

func (g *shareGroup) count(fetches kgo.Fetches) int {
	g.lock.Lock()
	defer g.lock.Unlock()
	for record := range fetches.RecordsAll() {
		key := [2]int64{int64(record.Partition), record.Offset}
		if g.accepted[key] {
			g.cancel(fmt.Errorf("partition %d delivered offset %d twice", record.Partition, record.Offset))
		}
		g.accepted[key] = true
	}
	return len(g.accepted)
}

// sharedBacklog prepares rounds in which a share group consumes a part of a backlog.
func sharedBacklog(s *side) (round, error) {
	t, err := s.createLedTopic(shape{leaders: brokers, partitions: 6})
	if err != nil {
		return nil, err
	}
	p, err := t.addProducer(load{valueBytes: 1024,
		options: []kgo.Opt{uncompressed, kgo.ProducerBatchMaxBytes(16384), kgo.RecordPartitioner(kgo.RoundRobinPartitioner())}})
	err = cmp.Or(err, s.startSharingAtEarliest(t.name))
	g := &shareGroup{topic: t, members: make([]*kgo.Client, 3), accepted: map[[2]int64]bool{}}
	for i := 0; i < len(g.members) && err == nil; i++ {
		// If a partition runs empty, the last acknowledgements of a round wait behind a long poll.
		g.members[i], err = s.newClient(kgo.ShareGroup(t.name), kgo.ConsumeTopics(t.name), kgo.ShareMaxRecords(100), kgo.FetchMaxWait(20*time.Millisecond),
			kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
				if err := results.Error(); err != nil {
					s.cancel(fmt.Errorf("acknowledging: %w", err))
				}
			}))
	}
	return func() (sample, error) {
		records, before := s.scaled(25_000), len(g.accepted)
		if err := cmp.Or(p.sendAll(before+2*records-int(t.records.Load())), syncFileSystem(s.cluster.dir)); err != nil {
			return nil, err
		}
		s.waitUntilIdle(s.ctx, time.Second)
		m := s.meter()
		err := g.accept(before + records)
		count, seconds, cpu, measured := float64(len(g.accepted)-before), time.Since(m.start).Seconds(), m.cpuSeconds(), m.sample()
		measured["records_s"], measured[cpuPerItem.key] = count/seconds, 1e6*cpu/count
		return measured, err
	}, err
}
