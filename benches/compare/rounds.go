// Runs one pass of a row: its preparation, its alternating rounds, and the deletion of its topics.

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// A side is one system in one pass. Its context ends with the pass, or at its first failure.
type side struct {
	*bench
	*cluster
	system              string
	ctx                 context.Context
	cancel              context.CancelCauseFunc
	round               round
	roundNumber, rounds int
	samples             []sample
	// The brokers' CPU time per unit of work in each round. A row with a single round sets a cost for
	// each second itself.
	costs []float64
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
		if err = errors.Join(err, s.syncDisks(), syncFileSystem(s.bench.dir)); err != nil {
			return nil, err
		}
		for key, value := range measured {
			both[[]string{"", "without_"}[i]+key] = value
		}
	}
	return both, nil
}

// clusterOf returns the long-running cluster of a system, and starts it when it is first needed. It
// replaces a cluster that has other disks, or in which a broker has exited.
func (b *bench) clusterOf(ctx context.Context, system string, flushDelay time.Duration) (c *cluster, err error) {
	if shared, ok := map[string]string{kafkaFsync: kafka, kcat: drave}[system]; ok {
		system = shared
	}
	if c = b.clusters[system]; c != nil {
		if c.flushDelay == flushDelay && c.checkAlive() == nil {
			return c, nil
		}
		c.stop()
	}
	if system == kafka {
		c, err = b.startKafka(ctx, flushDelay)
	} else {
		c, err = b.startDrave(ctx, system, setup{}, flushDelay)
	}
	b.clusters[system] = c
	return c, err
}

// A pass has the outcome of one execution of a row. A system is either in samples or in errors.
type pass struct {
	samples map[string][]sample
	errors  map[string]string
	// The costs of Kafka with and without fsync.
	costs map[string][]float64
	// Excludes the start of clusters, and the deletion of the topics.
	duration time.Duration
}

func newPass() *pass {
	return &pass{samples: map[string][]sample{}, errors: map[string]string{}, costs: map[string][]float64{}}
}

func (p *pass) result() *rowResult { return &rowResult{Samples: p.samples, Errors: p.errors} }

// runPass runs a row once. A system that fails leaves the pass, and the others continue.
func (b *bench) runPass(ctx context.Context, r row, systems []string, rounds int) *pass {
	outcome := newPass()
	b.searchedRate = 0
	var sides, companions []*side
	for _, system := range systems {
		var c, second *cluster
		var err error
		if r.setup == nil {
			c, err = b.clusterOf(ctx, system, r.flushDelay)
		} else if c, err = b.startDrave(ctx, system, *r.setup, r.flushDelay); err == nil {
			defer c.stop()
		}
		companion := b.companionOf(r, system)
		if err == nil && companion != "" {
			second, err = b.clusterOf(ctx, companion, 0)
		}
		if err != nil {
			outcome.errors[system] = oneLine(err)
			continue
		}
		s := b.newSide(ctx, system, c)
		if sides = append(sides, s); second != nil {
			s.companion = b.newSide(s.ctx, companion, second)
			companions = append(companions, s.companion)
		}
	}
	start := time.Now()
	b.alternate(r, sides, rounds)
	outcome.duration = time.Since(start)
	for _, s := range sides {
		if err := context.Cause(s.ctx); err != nil {
			outcome.errors[s.system] = oneLine(err)
		} else {
			outcome.samples[s.system] = s.samples
			if isKafka(s.system) {
				outcome.costs[s.system] = s.costs
			}
		}
		if r.setup != nil {
			s.topics = nil
		}
	}
	b.cleanUp(ctx, append(sides, companions...))
	return outcome
}

func (b *bench) alternate(r row, sides []*side, rounds int) {
	// Negative rounds are not measured: they open connections, and let a Java client compile its code.
	first, limit := -1, time.Minute+10*b.roundTime
	if r.usesKafkaTools {
		first -= int(2 * b.scale)
	}
	if r.isSingle {
		first, rounds, limit = 0, 1, 30*time.Minute
	}
	for _, s := range slices.Backward(sides) {
		s.rounds = rounds
		s.attempt(5*time.Minute+b.settleTime, func() (err error) {
			s.round, err = r.prepare(s)
			return errors.Join(err, s.syncDisks())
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
	for number := first; number < rounds; number++ {
		for _, i := range order(len(sides), number) {
			s := sides[i]
			if b.perf && number == 0 && s.commands != nil {
				stop, err := s.startPerf(r.name)
				defer stop()
				s.attempt(limit, func() error { return err })
			}
			s.attempt(limit, func() error { return s.runRound(r, number) })
		}
	}
}

// runRound runs a round, and keeps its figures unless its number is negative.
func (s *side) runRound(r row, number int) error {
	s.roundNumber = number
	measured, err := s.round()
	if err != nil {
		return err
	}
	if r.flushDelay > 0 && s.system != kafka && measured["flushes"] == 0 {
		return errors.New("the brokers' disks were not flushed, so nothing was delayed")
	}
	for key, value := range measured {
		if math.IsNaN(value) || math.IsInf(value, 0) {
			return fmt.Errorf("%s is %v", key, value)
		}
		measured[key] = rounded(value)
	}
	if number >= 0 {
		s.samples = append(s.samples, measured)
	}
	if number >= 0 && isKafka(s.system) && !r.isSingle {
		cost, err := costOf(measured)
		if err != nil {
			return err
		}
		s.costs = append(s.costs, cost)
	}
	// The next round must not pay for this one's dirty pages and background work.
	err = s.syncDisks()
	s.waitUntilIdle(s.ctx, time.Second)
	return err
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
	dirs := map[string]string{}
	for _, s := range sides {
		for _, dir := range s.fileSystems() {
			dirs[deviceOf(dir)] = dir
		}
	}
	totalFree := func() (bytes float64) {
		for _, dir := range dirs {
			_ = syncFileSystem(dir)
			bytes += freeBytes(dir)
		}
		return bytes
	}
	// Kafka deletes files after 1 s, and drave in steps.
	for wait, free := 1500*time.Millisecond, totalFree(); sleep(ctx, wait) == nil; wait = 500 * time.Millisecond {
		previous := free
		if free = totalFree(); free < previous+32e6 {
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
