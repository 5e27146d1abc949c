// Warms Kafka up on the load of a row.
//
// A warm-up repeats the whole row without drave, whose code is compiled in advance. Each pass deletes
// its topics, so that all systems begin the measured pass with the same data.

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Kafka's cost has been seen to drop by 40% after two minutes of load.
const warmUpDefault = 150 * time.Second

type warmUp struct {
	Seconds  float64 `json:"seconds"`
	IsSteady bool    `json:"steady"`
	// The CPU time per unit of work in each round, for Kafka with and without fsync.
	Costs map[string][]float64 `json:"costs,omitempty"`
}

func isKafka(system string) bool { return system == kafka || system == kafkaFsync }

// costOf returns the brokers' CPU time per unit of work in a round. A round can have several phases,
// such as the first and the second consumer.
func costOf(measured sample) (cost float64, err error) {
	for key, value := range measured {
		if strings.HasSuffix(key, cpuPerGB.key) {
			cost += value
		}
	}
	for _, m := range []metric{cpuPerRequest, cpuPerTransaction, cpuPerItem} {
		if cost == 0 {
			cost = measured[m.key]
		}
	}
	if cost == 0 {
		return 0, errors.New("the round has no CPU time per unit of work")
	}
	return rounded(cost), nil
}

// A passRunner runs one pass of a row with some of its systems.
type passRunner func(systems []string, rounds int) *pass

// measure runs a row on a warm Kafka.
func (b *bench) measure(ctx context.Context, r row) *rowResult {
	start := time.Now()
	result := b.measureWarm(b.systemsOf(r), func(systems []string, rounds int) *pass {
		p := b.runPass(ctx, r, systems, rounds)
		for _, system := range slices.Sorted(maps.Keys(p.costs)) {
			logf("  after %.0f s, a pass of %s: the median cost of %s is %s", time.Since(start).Seconds(),
				strings.Join(systems, ", "), systemNames[system], number(median(p.costs[system])))
		}
		return p
	})
	result.Run = b.started
	result.Seconds = time.Since(start).Round(time.Second).Seconds()
	return result
}

// measureWarm runs unmeasured passes until Kafka is steady, and then the measured pass. If Kafka's
// cost falls again in that pass, it counts as a part of the warm-up.
func (o *options) measureWarm(systems []string, runPass passRunner) *rowResult {
	peers := slices.DeleteFunc(slices.Clone(systems), func(it string) bool { return !isKafka(it) })
	if len(peers) == 0 {
		return runPass(systems, o.pairs).result()
	}
	w := &warmUp{Costs: map[string][]float64{}}
	failures := map[string]string{}
	hasFailed := func(system string) bool { return failures[system] != "" }
	hasTime := func() bool { return w.Seconds < o.warmUpMax.Seconds() }
	for {
		cold := slices.Clone(peers)
		for len(cold) > 0 && hasTime() {
			p := runPass(cold, passRounds)
			w.add(p)
			maps.Copy(failures, p.errors)
			cold = slices.DeleteFunc(cold, func(it string) bool {
				return hasFailed(it) || w.Seconds >= o.warmUpMin.Seconds() && isSteady(w.Costs[it])
			})
		}
		p := runPass(slices.DeleteFunc(slices.Clone(systems), hasFailed), o.pairs)
		maps.Copy(p.errors, failures)
		fell := slices.ContainsFunc(peers, func(it string) bool { return hasFallen(lastThird(w.Costs[it]), p.costs[it]) })
		if !fell || !hasTime() || len(p.errors) > 0 {
			w.IsSteady = len(cold) == 0 && !fell && len(failures) == 0
			result := p.result()
			result.WarmUp = w
			return result
		}
		w.add(p)
	}
}

// add appends the rounds that fill whole passes, so that each position in a pass keeps its meaning.
func (w *warmUp) add(p *pass) {
	for system, costs := range p.costs {
		w.Costs[system] = append(w.Costs[system], costs[:len(costs)-len(costs)%passRounds]...)
	}
	w.Seconds = rounded(w.Seconds + p.duration.Seconds())
}

func (w *warmUp) describe() string {
	state := map[bool]string{true: "steady", false: "**not yet steady**"}[w.IsSteady]
	return fmt.Sprintf("%.0f s; its CPU time per record was %s", w.Seconds, state)
}
