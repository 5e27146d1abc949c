// Runs the alternating rounds of a row, and warms Kafka up.

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// The size of each Kafka broker's heap. The default would count the machine's memory three times.
const memoryFlag = "--memory-max-bytes=1073741824"

// A side is one system in one row. Its context ends with the row, or at its first failure.
type side struct {
	*bench
	*cluster
	system      string
	ctx         context.Context
	cancel      context.CancelCauseFunc
	round       round
	roundNumber int
	samples     []sample
	// If set, producers and consumers use the TLS listeners.
	tls       *tls.Config
	displacer *producer
	// The second cluster, if the row has one.
	companion *side
	// Undoes a change of the brokers' settings, if the row has made one.
	restore func(context.Context) error
}

func (b *bench) newSide(ctx context.Context, system string, c *cluster) *side {
	s := &side{bench: b, cluster: c, system: system}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	return s
}

// scaled multiplies a count or a size by --scale.
func (b *bench) scaled(count int) int { return max(brokers, int(b.scale*float64(count))) }

// attempt runs a step unless the side has failed. An error or a timeout fails the side.
func (s *side) attempt(limit time.Duration, step func() error) {
	if s.ctx.Err() != nil {
		return
	}
	timer := time.AfterFunc(limit, func() { s.cancel(fmt.Errorf("a step took longer than %v", limit)) })
	defer timer.Stop()
	if err := errors.Join(step(), s.checkAlive()); err != nil {
		logf("  %s: %v", s.system, err)
		s.cancel(err)
	}
}

// withAndWithout runs a load with a feature and a load without it, in an order that alternates. The
// keys of the second load's figures begin with "without_".
func (s *side) withAndWithout(loads []round) (sample, error) {
	both := sample{}
	for _, i := range order(2, s.roundNumber/2) {
		measured, err := loads[i]()
		if err = errors.Join(err, syncFileSystem(s.bench.dir)); err != nil {
			return nil, err
		}
		for key, value := range measured {
			both[[]string{"", "without_"}[i]+key] = value
		}
	}
	return both, nil
}

// clusterOf returns the long-running cluster of a system, and starts it when it is first needed.
// A drave cluster in which a broker has exited is replaced.
func (b *bench) clusterOf(ctx context.Context, system string) (c *cluster, err error) {
	if shared, ok := map[string]string{kafkaFsync: kafka, kcat: drave}[system]; ok {
		system = shared
	}
	c, isKnown := b.clusters[system]
	switch {
	case system == kafka && isKnown && c == nil:
		return nil, errors.New("Kafka did not start or warm up")
	case c != nil && (system == kafka || c.checkAlive() == nil):
		return c, nil
	case c != nil:
		c.stop()
	}
	if system != kafka {
		c, err = b.startDrave(ctx, system, setup{flags: []string{memoryFlag}})
	} else if c, err = b.startKafka(ctx); err == nil {
		if err = b.warmUp(ctx, c); err != nil {
			c.stop()
			c = nil
		}
	}
	b.clusters[system] = c
	return c, err
}

// warmUp cycles through loads until Kafka's CPU time per record is steady in all of them.
func (b *bench) warmUp(ctx context.Context, c *cluster) error {
	s := b.newSide(ctx, kafka, c)
	result, start := warmUp{Costs: map[string][]float64{}}, time.Now()
	s.attempt(b.warmUpMax+2*time.Minute, func() error {
		loads := map[string]round{}
		for name, prepare := range map[string]prepare{
			"large batches":  atFullSpeed(kibRecords, 1.0/3),
			"single records": fixedRate(noLinger, 2000, 1),
			"100 partitions": fixedRate(keyed, 2000, 3),
		} {
			var err error
			if loads[name], err = prepare(s); err != nil {
				return err
			}
		}
		for {
			result.IsSteady = true
			for _, name := range slices.Sorted(maps.Keys(loads)) {
				measured, err := loads[name]()
				if err != nil {
					return err
				}
				result.Costs[name] = append(result.Costs[name], rounded(measured["cpu_us_record"]))
				result.IsSteady = result.IsSteady && isSteady(result.Costs[name])
			}
			elapsed := time.Since(start)
			if result.Seconds = math.Round(elapsed.Seconds()); elapsed >= b.warmUpMax || result.IsSteady && elapsed >= b.warmUpMin {
				return nil
			}
		}
	})
	logf("  Kafka warmed up for %.0f s, steady: %t, CPU µs per record: %v", result.Seconds, result.IsSteady, result.Costs)
	err := context.Cause(s.ctx)
	if err == nil {
		b.current.WarmUp = &result
	}
	b.cleanUp(ctx, []*side{s})
	return err
}

// measure runs a row. A system that fails leaves the row, and the others continue.
func (b *bench) measure(ctx context.Context, r row) *rowResult {
	result := &rowResult{Run: b.started, Samples: map[string][]sample{}, Errors: map[string]string{}}
	var sides, companions []*side
	for _, system := range b.systemsOf(r) {
		var c, second *cluster
		var err error
		if r.setup == nil {
			c, err = b.clusterOf(ctx, system)
		} else if c, err = b.startDrave(ctx, system, *r.setup); err == nil {
			defer c.stop()
		}
		companion := b.companionOf(r, system)
		if err == nil && companion != "" {
			second, err = b.clusterOf(ctx, companion)
		}
		if err != nil {
			result.Errors[system] = oneLine(err)
			continue
		}
		s := b.newSide(ctx, system, c)
		if sides = append(sides, s); second != nil {
			s.companion = b.newSide(s.ctx, companion, second)
			companions = append(companions, s.companion)
		}
	}
	start := time.Now()
	b.alternate(ctx, r, sides)
	for _, s := range sides {
		if err := context.Cause(s.ctx); err != nil {
			result.Errors[s.system] = oneLine(err)
		} else {
			result.Samples[s.system] = s.samples
		}
		if r.setup != nil {
			s.topics = nil
		}
	}
	b.cleanUp(ctx, append(sides, companions...))
	result.Seconds = math.Round(time.Since(start).Seconds())
	return result
}

func (b *bench) alternate(ctx context.Context, r row, sides []*side) {
	// Negative rounds are not measured: they open connections, and let the JVM compile this load's code.
	first, end, limit := -1-int(b.scale*float64(r.extraWarmUps)), b.pairs, time.Minute+10*b.roundTime
	if r.isSingle {
		first, end, limit = 0, 1, 30*time.Minute
	}
	// Kafka is first, so that the clients of the other systems are not idle during its warm-up.
	for _, s := range slices.Backward(sides) {
		s.attempt(5*time.Minute+b.settleTime, func() (err error) {
			s.round, err = r.prepare(s)
			for start := time.Now(); err == nil && s.system == kafka && time.Since(start).Seconds() < b.scale*r.kafkaWarmUp.Seconds(); {
				_, err = s.round()
			}
			return errors.Join(err, syncFileSystem(b.dir))
		})
	}
	if r.roundTrip > 0 {
		restore, err := delayLinks(b.peerHost, r.roundTrip)
		if err == nil {
			defer restore()
		}
		for _, s := range sides {
			s.attempt(limit, func() error { return err })
		}
	}
	for number := first; number < end; number++ {
		for _, i := range order(len(sides), number) {
			s := sides[i]
			if b.perf && number == 0 && s.commands != nil {
				stop, err := s.startPerf(r.name)
				defer stop()
				s.attempt(limit, func() error { return err })
			}
			s.attempt(limit, func() error {
				s.roundNumber = number
				s.syncs.delayNs.Store(int64(r.syncDelay))
				measured, err := s.round()
				s.syncs.delayNs.Store(0)
				if err == nil && r.syncDelay > 0 {
					err = s.checkSyncs(measured)
				}
				for key, value := range measured {
					if measured[key] = rounded(value); err == nil && (math.IsNaN(value) || math.IsInf(value, 0)) {
						err = fmt.Errorf("%s is %v", key, value)
					}
				}
				if number >= 0 {
					s.samples = append(s.samples, measured)
				}
				// The next round must not pay for this one's dirty pages and background work.
				err = errors.Join(err, syncFileSystem(b.dir))
				s.waitUntilIdle(ctx, time.Second)
				return err
			})
		}
	}
}

// cleanUp closes the clients, restores the settings, and deletes the topics.
func (b *bench) cleanUp(ctx context.Context, sides []*side) {
	for _, s := range sides {
		s.cancel(nil)
		if s.restore != nil {
			if err := s.restore(ctx); err != nil {
				logf("  %s: cannot restore the settings: %v", s.system, err)
			}
		}
	}
	b.deleteTopics(ctx, sides)
}

// deleteTopics returns when the brokers have freed the space.
func (b *bench) deleteTopics(ctx context.Context, sides []*side) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, s := range sides {
		if _, err := s.admin.DeleteTopics(ctx, s.topics...); err != nil && ctx.Err() == nil {
			logf("  %s: cannot delete the topics: %v", s.system, err)
		}
		s.topics = nil
	}
	b.waitUntilFreed(ctx, sides)
}

func (b *bench) waitUntilFreed(ctx context.Context, sides []*side) {
	// Kafka deletes files after 1 s, and drave in steps.
	for wait, free := 1500*time.Millisecond, freeBytes(b.dir); sleep(ctx, wait) == nil; wait = 500 * time.Millisecond {
		_ = syncFileSystem(b.dir)
		previous := free
		if free = freeBytes(b.dir); free < previous+32e6 {
			break
		}
	}
	for _, s := range sides {
		s.waitUntilIdle(ctx, 3*time.Second)
	}
}

// rounded keeps the saved results short.
func rounded(value float64) float64 { return math.Round(value*1e4) / 1e4 }

func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }
