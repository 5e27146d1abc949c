// Reads the resource usage of brokers from /proc and from their metrics.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// numberAfter returns the number that follows the label in a file, or 0.
func numberAfter(path, label string) float64 {
	text, _ := os.ReadFile(path)
	_, rest, _ := strings.Cut(string(text), label)
	return field(rest, 0)
}

// field returns the number at a position among the words of a text, or 0.
func field(text string, position int) (number float64) {
	if words := strings.Fields(text); position < len(words) {
		number, _ = strconv.ParseFloat(words[position], 64)
	}
	return number
}

// sum adds up a counter in /proc/PID/file of all brokers.
func (c *cluster) sum(file, label string) (sum float64) {
	for _, pid := range c.pids {
		sum += numberAfter(fmt.Sprintf("/proc/%d/%s", pid, file), label)
	}
	return sum
}

func (c *cluster) residentBytes() float64   { return 1024 * c.sum("status", "VmRSS:") }
func (c *cluster) deviceReadBytes() float64 { return c.sum("io", "read_bytes:") }

// flushes counts the flushes of the brokers' disks, including those for other processes.
func (c *cluster) flushes() (sum float64) {
	for _, dir := range c.fileSystems() {
		count, _ := deviceFlushes(dir)
		sum += count
	}
	return sum
}

// counter adds up a series in the metrics of all brokers of a drave cluster.
func (c *cluster) counter(ctx context.Context, series string) (sum float64, err error) {
	for _, address := range c.httpAddresses {
		request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/metrics?by=topic", nil)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return 0, err
		}
		text, err := io.ReadAll(response.Body)
		_, rest, found := strings.Cut(string(text), "\n"+series+" ")
		if err = errors.Join(err, response.Body.Close()); err != nil || !found {
			return 0, errors.Join(fmt.Errorf("%s did not report %s", address, series), err)
		}
		sum += field(rest, 0)
	}
	return sum, nil
}

// cpuSeconds reads the CPU clocks of the processes, which are more precise than /proc/PID/stat.
func (c *cluster) cpuSeconds() (sum float64) {
	for _, pid := range c.pids {
		var clock unix.Timespec
		if pid > 0 && unix.ClockGettime(int32(^pid<<3|2), &clock) == nil {
			sum += float64(clock.Nano()) / 1e9
		}
	}
	return sum
}

// checkAlive fails if a broker has exited, because its usage would be missing from the sums.
func (c *cluster) checkAlive() error {
	for i, pid := range c.pids {
		if numberAfter(fmt.Sprintf("/proc/%d/status", pid), "VmRSS:") == 0 {
			return fmt.Errorf("broker %d has exited", i+1)
		}
	}
	return nil
}

// waitUntilIdle waits until the brokers use less than a third of a core, or until the limit.
func (c *cluster) waitUntilIdle(ctx context.Context, limit time.Duration) {
	const tick = 50 * time.Millisecond
	for waited := time.Duration(0); waited < limit; waited += tick {
		before := c.cpuSeconds()
		if sleep(ctx, tick) != nil || c.cpuSeconds()-before < tick.Seconds()/3 {
			return
		}
	}
}

// idleCores measures the CPU usage for some time.
func (c *cluster) idleCores(ctx context.Context, duration time.Duration) float64 {
	before := c.cpuSeconds()
	_ = sleep(ctx, duration)
	return (c.cpuSeconds() - before) / duration.Seconds()
}

type thread struct {
	pid     int
	name    string
	seconds float64
}

// threads returns the threads of drave's brokers by their directory in /proc, or nil for Kafka.
func (c *cluster) threads() map[string]thread {
	if c.commands == nil {
		return nil
	}
	threads := map[string]thread{}
	for _, pid := range c.pids {
		dirs, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
		for _, dir := range dirs {
			name, _ := os.ReadFile(dir + "/comm")
			threads[dir] = thread{pid, strings.TrimSpace(string(name)), numberAfter(dir+"/schedstat", "") / 1e9}
		}
	}
	return threads
}

// threadSeconds sums the CPU time between two readings by thread name. It also returns the busiest
// serial thread: one that does not share its name with other threads of its broker, as a pool does.
func threadSeconds(before, after map[string]thread) (seconds map[string]float64, busiest string) {
	seconds = map[string]float64{}
	seen, isPool := map[thread]bool{}, map[string]bool{}
	for dir, it := range after {
		seconds[it.name] += max(0, it.seconds-before[dir].seconds)
		it.seconds = 0
		isPool[it.name] = isPool[it.name] || seen[it]
		seen[it] = true
	}
	for name := range seconds {
		if !isPool[name] && (busiest == "" || seconds[name] > seconds[busiest]) {
			busiest = name
		}
	}
	return seconds, busiest
}

// A meter measures the resources that a cluster uses from its creation on.
type meter struct {
	c                        *cluster
	start                    time.Time
	cpu, read, flushes       float64
	machineBusy, machineTime float64
	threads                  map[string]thread
}

func (c *cluster) meter() meter {
	m := meter{c: c, flushes: c.flushes(), read: c.deviceReadBytes(), threads: c.threads()}
	for _, pid := range c.pids {
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0) // Resets VmHWM.
	}
	m.machineBusy, m.machineTime = machineTicks()
	m.cpu, m.start = c.cpuSeconds(), time.Now()
	return m
}

func (m meter) cpuSeconds() float64 { return m.c.cpuSeconds() - m.cpu }

// perByte adds the rate and the CPU time of work on this many bytes to the common figures.
func (m meter) perByte(bytes float64) sample {
	seconds, cpu, s := time.Since(m.start).Seconds(), m.cpuSeconds(), m.sample()
	s[rate.key], s[cpuPerGB.key] = bytes/1e6/seconds, cpu/(bytes/1e9)
	return s
}

// sample returns the figures that all loads have in common.
func (m meter) sample() sample {
	cpu, elapsed := m.cpuSeconds(), time.Since(m.start).Seconds()
	busy, total := machineTicks()
	s := sample{
		"cores":       cpu / elapsed,
		"machine_cpu": 100 * (busy - m.machineBusy) / max(1, total-m.machineTime),
		"memory_gb":   (1024*m.c.sum("status", "VmHWM:") + m.c.cgroup.pageCacheBytes()) / 1e9,
		"flushes":     m.c.flushes() - m.flushes,
	}
	if m.threads != nil {
		seconds, busiest := threadSeconds(m.threads, m.c.threads())
		s["serial_share"] = 100 * seconds[busiest] / cpu
		for name, it := range seconds {
			if it >= cpu/100 {
				s["thread "+name] = 100 * it / cpu
			}
		}
	}
	return s
}
