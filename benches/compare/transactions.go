// The load of short transactions.

package main

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// transact commits transactions one after another, each with a record for every partition. It
// returns their durations in ms.
func (t *topic) transact(client *kgo.Client, duration time.Duration) (latencies []float64, err error) {
	for start := time.Now(); len(latencies) == 0 || time.Since(start) < duration; {
		var records []*kgo.Record
		for i := range int32(t.partitions) {
			records = append(records, &kgo.Record{Topic: t.name, Partition: i, Value: randomBytes()[:1024]})
		}
		began := time.Now()
		if err = client.BeginTransaction(); err == nil {
			err = client.ProduceSync(t.ctx, records...).FirstErr()
		}
		if err == nil {
			err = client.EndTransaction(t.ctx, kgo.TryCommit)
		}
		if err != nil {
			return nil, fmt.Errorf("a transaction failed: %w", err)
		}
		latencies = append(latencies, 1000*time.Since(began).Seconds())
		// Each commit marker has an offset too.
		t.records.Add(2 * int64(len(records)))
	}
	return latencies, nil
}

// shortTransactions prepares rounds with one producer, for the latency, and then with 16, for the rate.
func shortTransactions(s *side) (round, error) {
	t, err := s.createLedTopic(shape{leaders: brokers, partitions: brokers})
	clients := make([]*kgo.Client, 16)
	for i := 0; i < len(clients) && err == nil; i++ {
		clients[i], err = s.newClient(kgo.TransactionalID(fmt.Sprint(t.name, "-", i)), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0),
			// With the defaults, a retry can wait for 5 s.
			kgo.MetadataMinAge(10*time.Millisecond), kgo.RetryBackoffFn(func(int) time.Duration { return 10 * time.Millisecond }))
	}
	return func() (sample, error) {
		// The producers take turns, because their coordinators differ.
		alone, err := t.transact(clients[max(0, s.roundNumber)%len(clients)], s.roundTime/2)
		if err != nil {
			return nil, err
		}
		var group sync.WaitGroup
		before, failures, m := t.records.Load(), make([]error, len(clients)), s.meter()
		for i, client := range clients {
			group.Go(func() { _, failures[i] = t.transact(client, s.roundTime) })
		}
		group.Wait()
		if err := cmp.Or(failures...); err != nil {
			return nil, err
		}
		count, seconds, measured := float64(t.records.Load()-before)/float64(2*t.partitions), time.Since(m.start).Seconds(), m.sample()
		// The last markers are written after the response.
		err = eventually(s.ctx, t.checkEndOffsets)
		measured["transaction_ms"], measured["transactions_s"] = median(alone), count/seconds
		measured[cpuPerTransaction.key] = 1000 * m.cpuSeconds() / count
		return measured, err
	}, err
}
