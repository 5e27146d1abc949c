// Records what the brokers and the machine do in each second, to trace a latency spike to its cause.
// It sends no requests to the brokers, because those would cause spikes themselves.

package main

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// A timeline has a sample for each second.
type timeline []sample

func (t *topic) recordTimeline(seconds int) (line timeline) {
	s := t.side
	counters := func() sample {
		stat, _ := os.ReadFile("/proc/stat")
		written, _ := deviceWrittenBytes(s.cluster.dir)
		_, flushMs := deviceFlushes(s.cluster.dir)
		return sample{"flush_ms": flushMs, "steal_ms": 10 * field(string(stat), 8), "written_mb": written / 1e6, "read_mb": s.deviceReadBytes() / 1e6,
			"brokers_cpu_ms": 1000 * s.cpuSeconds(), "acknowledged": float64(t.records.Load())}
	}
	start, last, threads := time.Now(), counters(), s.threads()
	busy, total := machineTicks()
	for i := 0; i < seconds && sleep(s.ctx, time.Until(start.Add(time.Duration(i+1)*time.Second))) == nil; i++ {
		now, threadsNow := counters(), s.threads()
		busyNow, totalNow := machineTicks()
		second := sample{"second": float64(i), "unix_time": float64(start.UnixMilli())/1000 + float64(i),
			machineCPU.key: 100 * (busyNow - busy) / max(1, totalNow-total)}
		for key := range now {
			second[key] = now[key] - last[key]
		}
		byName, _ := threadSeconds(threads, threadsNow)
		for name, cpu := range byName {
			if cpu > 0 {
				second["thread_"+name+"_ms"] = 1000 * cpu
			}
		}
		line, last, threads, busy, total = append(line, second), now, threadsNow, busyNow, totalNow
	}
	return line
}

// then appends the seconds of a later recording.
func (line timeline) then(later timeline) timeline {
	for _, second := range later {
		second["second"] = float64(len(line))
		line = append(line, second)
	}
	return line
}

// costs returns the brokers' CPU µs per record in each second. A second without records counts as one
// with a single record.
func (line timeline) costs() (costs []float64) {
	for _, second := range line {
		costs = append(costs, rounded(1000*second["brokers_cpu_ms"]/max(1, second["acknowledged"])))
	}
	return costs
}

// slowest returns the seconds with the highest latencies.
func (line timeline) slowest(count int) timeline {
	sorted := slices.SortedFunc(slices.Values(line), func(a, b sample) int { return cmp.Compare(b["max_ms"], a["max_ms"]) })
	return sorted[:min(count, len(sorted))]
}

func (line timeline) csv() string {
	keys, all := []string{"second", "max_ms", "produce_max_ms", "send_max_ms", "flush_ms"}, sample{}
	for _, second := range line {
		maps.Copy(all, second)
	}
	keys = slices.DeleteFunc(keys, func(key string) bool { _, isKnown := all[key]; return !isKnown })
	for _, key := range slices.Sorted(maps.Keys(all)) {
		if !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	lines := []string{strings.Join(keys, ",")}
	for _, second := range line {
		var cells []string
		for _, key := range keys {
			cells = append(cells, strings.TrimSuffix(fmt.Sprintf("%.1f", second[key]), ".0"))
		}
		lines = append(lines, strings.Join(cells, ","))
	}
	return strings.Join(lines, "\n") + "\n"
}
