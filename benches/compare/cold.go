// Makes the brokers read from the disk.

package main

import (
	"fmt"
	"time"
)

// A cold read takes at least this share of its bytes from the device. The newest records of a backlog
// can come from a broker's own memory.
const coldShareMin = 0.8

// displaceCache writes more than the 64 MiB of recent records that drave keeps in its own memory.
func (s *side) displaceCache() (err error) {
	if s.displacer == nil {
		if s.displacer, err = s.newProducer(largeBatches); err != nil {
			return err
		}
	}
	return s.displacer.fill(80 << 20)
}

// evicted measures a read after the brokers' files have left the page cache.
func (t *topic) evicted(read round) (sample, error) {
	if err := evict(t.cluster.dir); err != nil {
		return nil, err
	}
	return read()
}

// cold measures a read from the disk. Only a restart is certain to empty a cache that drave keeps in
// its own memory, so a read that such a cache has served is repeated after a restart.
func (t *topic) cold(read round) (sample, error) {
	measured, err := t.evicted(read)
	if err == nil && measured[deviceReads.key] < coldShareMin && !isKafka(t.system) {
		logf("  %s: restarting, because its own cache has served a cold read", t.system)
		if err = t.restart(); err == nil {
			err = eventually(t.ctx, t.checkEndOffsets)
		}
		if err != nil {
			return nil, err
		}
		t.waitUntilIdle(t.ctx, 10*time.Second)
		measured, err = t.evicted(read)
	}
	// A run with a small --scale only tests the benchmark, and its topics can fit into any cache.
	if share := measured[deviceReads.key]; err == nil && share < coldShareMin && t.scale >= 1 {
		err = fmt.Errorf("a cold read took only %.2f bytes per byte from the device", share)
	}
	return measured, err
}
