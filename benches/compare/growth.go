// The load that measures how the startup time and the memory grow with the stored data.

package main

import (
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// waitUntilPacked waits for --settle, and then until no broker has packed a batch for 5 s.
func (s *side) waitUntilPacked() error {
	previous := -1.0
	for wait := s.settleTime; sleep(s.ctx, wait) == nil; wait = 5 * time.Second {
		packed, err := s.counter(s.ctx, "drave_storage_packed_bytes_total")
		if err != nil || packed == previous {
			return err
		}
		previous = packed
	}
	return s.ctx.Err()
}

// growth restarts the cluster with a small and with a large amount of data in one topic.
func growth(s *side) (round, error) {
	// Each batch has one record, and is small enough to be packed.
	p, err := s.newProducer(load{partitions: s.scaled(1000), valueBytes: 16_000,
		options: append([]kgo.Opt{uncompressed, kgo.ProducerBatchMaxBytes(16384)}, promptRetries...)})
	return func() (sample, error) {
		result := sample{}
		for i, added := range []float64{500e6, 4500e6} {
			size := []string{"small_", "large_"}[i]
			if err := errors.Join(p.fill(added), s.waitUntilPacked()); err != nil {
				return nil, err
			}
			start := time.Now()
			if err := s.restart(); err != nil {
				return nil, err
			}
			err := p.sendAll(p.partitions)
			result[size+"restart_s"] = time.Since(start).Seconds()
			if err = errors.Join(err, eventually(s.ctx, p.checkEndOffsets), sleep(s.ctx, 10*s.roundTime)); err != nil {
				return nil, err
			}
			result[size+"cores"] = s.idleCores(s.ctx, 5*s.roundTime) / brokers
			result[size+"memory_mb"] = s.residentBytes() / 1e6 / brokers
		}
		return result, nil
	}, err
}
