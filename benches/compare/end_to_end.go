// The load in the shape of the OpenMessaging Benchmark. EndToEnd.java has its clients.

package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

const (
	// The search for the rate doubles it from this value.
	endToEndRateMin = 125
	// The search stays below the 90% that count as saturated, because the CPU usage varies.
	endToEndMachineCPUMax = 80
	// A round takes this multiple of --round.
	endToEndRounds                                                  = 3
	endToEndWarmUpRate, endToEndWarmUpSeconds, endToEndProbeSeconds = 4000, 30, 2
)

// delays has the ms from when each record was due until it was sent, acknowledged and consumed.
type delays struct{ sent, acknowledged, consumed []float64 }

func readDelays(output *bufio.Scanner, records int) (d delays, err error) {
	for len(d.sent) < records {
		var sent, acknowledged, consumed float64
		output.Scan()
		if _, err := fmt.Sscan(output.Text(), &sent, &acknowledged, &consumed); err != nil {
			return d, fmt.Errorf("the Java clients reported %d of %d records: %s", len(d.sent), records, output.Text())
		}
		d = delays{append(d.sent, sent/1e6), append(d.acknowledged, acknowledged/1e6), append(d.consumed, consumed/1e6)}
	}
	return d, nil
}

// between returns the latencies of a range of records.
func (d delays) between(first, end int) sample {
	s := sample{"send_max_ms": slices.Max(d.sent[first:end])}
	for prefix, values := range map[string][]float64{"": d.consumed, "produce_": d.acknowledged} {
		sorted := slices.Sorted(slices.Values(values[first:end]))
		for key, percent := range map[string]float64{"p50_ms": 50, "p99_ms": 99, "p999_ms": 99.9, "max_ms": 100} {
			s[prefix+key] = percentile(sorted, percent)
		}
	}
	return s
}

// endToEndClients are a producer and a consumer group, in a JVM that stays up until the end of the row.
type endToEndClients struct {
	*topic
	input  io.Writer
	output *bufio.Scanner
}

// run sends records at a fixed rate.
func (c endToEndClients) run(perSecond, seconds int) (sample, delays, timeline, error) {
	_, err := fmt.Fprintln(c.input, perSecond, seconds)
	if c.output.Scan(); err != nil || c.output.Text() != "measuring" {
		return nil, delays{}, nil, fmt.Errorf("the Java clients have failed: %s", c.output.Text())
	}
	m := c.meter()
	line := c.recordTimeline(seconds)
	measured := m.sample()
	d, err := readDelays(c.output, seconds*perSecond)
	if err = errors.Join(err, c.ctx.Err()); err != nil {
		return nil, d, nil, err
	}
	maps.Copy(measured, d.between(0, len(d.sent)))
	measured[offeredRate.key] = float64(perSecond)
	measured[cpuPerItem.key] = 1e6 * measured[cores.key] / float64(perSecond)
	measured["of_offered_rate"] = 100 * float64(seconds) / (float64(seconds) + d.consumed[len(d.consumed)-1]/1000)
	for i, second := range line {
		maps.Copy(second, d.between(i*perSecond, (i+1)*perSecond))
		delete(second, "acknowledged") // Only Go's producers count their records.
	}
	return measured, d, line, nil
}

// highestUnsaturatedRate doubles a rate until it has saturated the machine in two probes in a row.
// It returns the rate before that, or the first one.
func highestUnsaturatedRate(probe func(perSecond int) (sample, error)) (int, error) {
	highest := endToEndRateMin
	for failures := 0; failures < 2; {
		s, err := probe(2 * highest)
		if err != nil {
			return 0, err
		}
		if failures++; s[machineCPU.key] <= endToEndMachineCPUMax && s["of_offered_rate"] >= 90 {
			highest, failures = 2*highest, 0
		}
	}
	return highest, nil
}

// endToEnd warms the clients up, and lowers the rate of all systems to what this one sustains.
func endToEnd(s *side) (round, error) {
	t, err := s.createAgedTopic(100, 512<<10)
	if err != nil {
		return nil, err
	}
	c := endToEndClients{topic: t}
	if c.input, c.output, err = t.startJava("EndToEnd.java", strings.Join(t.addresses, ","), t.name, t.partitions); err != nil {
		return nil, err
	}
	if _, _, _, err := c.run(endToEndWarmUpRate, s.scaled(endToEndWarmUpSeconds)); err != nil {
		return nil, err
	}
	if s.endToEndRate == 0 {
		highest, err := highestUnsaturatedRate(func(perSecond int) (sample, error) {
			if s.searchedRate > 0 && perSecond > s.searchedRate {
				return sample{}, nil // Another system is saturated at this rate.
			}
			measured, _, _, err := c.run(perSecond, endToEndProbeSeconds)
			logf("  %s: %d records/s use %.0f%% of the machine's CPU time", s.system, perSecond, measured[machineCPU.key])
			return measured, err
		})
		if s.searchedRate = highest; err != nil {
			return nil, err
		}
	}
	workBefore, err := t.backgroundWork()
	var all delays
	var line timeline
	return func() (sample, error) {
		measured, d, seconds, err := c.run(max(s.endToEndRate, s.searchedRate), max(1, int(endToEndRounds*s.roundTime.Seconds())))
		if err != nil || s.roundNumber < 0 {
			return measured, err
		}
		all = delays{append(all.sent, d.sent...), append(all.acknowledged, d.acknowledged...), append(all.consumed, d.consumed...)}
		if line = line.then(seconds); s.roundNumber < s.rounds-1 {
			return measured, nil
		}
		// The median round hides rare stalls. These figures occur once, so they do not count as many pairs.
		overall := all.between(0, len(all.sent))
		measured["all_p999_ms"], measured["all_max_ms"] = overall["p999_ms"], overall["max_ms"]
		workAfter, unknown := t.backgroundWork()
		// At a low rate, no partition may reach its next step of retention.
		var required []metric
		if len(line) >= pairsMin*endToEndRounds {
			required = []metric{packed}
		}
		work, err := workBetween(workBefore, workAfter, required)
		maps.Copy(measured, work)
		path := filepath.Join(t.profiles, t.system+"-end-to-end.csv")
		logf("  %s: the slowest seconds of %s:\n%s", t.system, path, line.slowest(5).csv())
		return measured, errors.Join(unknown, err, replaceFile(path, []byte(line.csv())))
	}, err
}
