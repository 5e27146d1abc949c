// The loads that measure tiered storage and backup. The bucket is a directory beside the data.

package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// By default, the end of a log would wait 30 s for its upload, and 5 minutes for its eviction.
var withBucket = &setup{hasBucket: true, flags: []string{"--remote-log-manager-task-interval-ms=2000", "--log-retention-check-interval-ms=1000"}}

func tiered(l load, retention kmsg.CreateTopicsRequestTopicConfig) load {
	l.configs = append(l.configs, retention, kmsg.CreateTopicsRequestTopicConfig{Name: "remote.storage.enable", Value: new("true")})
	return l
}

// checkUploaded verifies that the bucket has all acknowledged records.
func (t *topic) checkUploaded() error {
	offsets, err := t.admin.ListLatestRemoteOffsets(t.ctx, t.name)
	pending := t.records.Load()
	offsets.Each(func(it kadm.ListedOffset) { pending -= it.Offset + 1 })
	if err = errors.Join(err, offsets.Error()); err == nil && pending != 0 {
		err = fmt.Errorf("%d records are not uploaded", pending)
	}
	return err
}

// checkOnlyRemote verifies that no record is left in the local tier.
func (t *topic) checkOnlyRemote() error {
	offsets, err := t.admin.ListLocalLogStartOffsets(t.ctx, t.name)
	local := t.records.Load()
	offsets.Each(func(it kadm.ListedOffset) { local -= it.Offset })
	if err = errors.Join(err, offsets.Error()); err == nil && local != 0 {
		err = fmt.Errorf("%d records are still local", local)
	}
	return err
}

// tieredWrites compares a tiered topic with a topic of the companion, which has no bucket.
func tieredWrites(s *side) (round, error) {
	// A tiered topic keeps half of its local limit, so both topics keep the same amount on disk.
	localBytes, untiered := s.scaled(40<<20), kibRecords
	untiered.configs = append(untiered.configs, topicConfig("retention.bytes", localBytes))
	plain, err := s.companion.newProducer(untiered)
	if err != nil {
		return nil, err
	}
	p, err := s.newProducer(tiered(kibRecords, topicConfig("local.retention.bytes", 2*localBytes)))
	upload := func() (sample, error) {
		before, cpu := p.storedBytes(), s.cpuSeconds()
		measured, err := p.burst(3 * s.roundTime)
		if err != nil {
			return nil, err
		}
		start := time.Now()
		err = eventually(s.ctx, p.checkUploaded)
		measured["upload_s"] = time.Since(start).Seconds()
		measured["cpu_s_gb"] = (s.cpuSeconds() - cpu) / ((p.storedBytes() - before) / 1e9)
		return measured, err
	}
	loads := []round{upload, func() (sample, error) { return plain.burst(3 * s.roundTime) }}
	return func() (sample, error) {
		measured, err := s.withAndWithout(loads)
		if err == nil {
			measured["of_without"] = 100 * measured["mb_s"] / measured["without_mb_s"]
		}
		return measured, err
	}, err
}

// remoteReads prepares a topic whose records are only in the bucket.
func remoteReads(s *side) (round, error) {
	p, err := s.filled(tiered(largeBatches, topicConfig("local.retention.ms", 1)), 700e6)
	if err != nil {
		return nil, err
	}
	return func() (sample, error) {
		// The restart empties the brokers' caches, and resets their counters.
		if err := s.restart(); err != nil {
			return nil, err
		}
		if err := eventually(s.ctx, p.checkOnlyRemote); err != nil {
			return nil, err
		}
		measured, err := p.evicted(func() (sample, error) { return p.read(1) })
		if err != nil {
			return nil, err
		}
		downloaded, err := s.counter(s.ctx, `drave_remote_transferred_bytes_total{operation="get"}`)
		measured["downloaded_per_byte"] = downloaded / p.storedBytes()
		return measured, err
	}, eventually(s.ctx, p.checkOnlyRemote)
}
