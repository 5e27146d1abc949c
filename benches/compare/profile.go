// Counts instructions with callgrind, and records profiles with perf.

package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// One broker leads all partitions, so that each request writes to each of them. Even under
// callgrind, the next write then arrives before the leader sends a separate commit notice.
var countedShape = shape{leaders: 1, partitions: 4, batches: 4, requestsPerSecond: 20}

//go:embed preload/vdso.c
var vdsoSource string

// compileVDSO builds the library that brokers need under valgrind, and returns its path.
func compileVDSO(dir string) (string, error) {
	library := filepath.Join(dir, "vdso.so")
	cc := exec.Command("cc", "-O1", "-Wall", "-shared", "-fPIC", "-o", library, "-xc", "-")
	cc.Stdin, cc.Stderr = strings.NewReader(vdsoSource), os.Stderr
	if err := cc.Run(); err != nil {
		return "", fmt.Errorf("compiling vdso.c: %w", err)
	}
	return library, nil
}

// callgrind returns the command that runs a broker. The broker starts without instrumentation.
func callgrind(dir string, broker int) []string {
	return []string{"valgrind", "--tool=callgrind", "--instr-atstart=no", "--fair-sched=yes",
		"--vgdb-prefix=" + dir + "/vgdb", fmt.Sprintf("--callgrind-out-file=%s/callgrind%d", dir, broker)}
}

// tellCallgrind sends a monitor command to all brokers at once.
func (s *side) tellCallgrind(words ...string) error {
	var group sync.WaitGroup
	failures := make([]error, len(s.pids))
	for i, pid := range s.pids {
		group.Go(func() {
			arguments := append([]string{"--vgdb-prefix=" + s.cluster.dir + "/vgdb", fmt.Sprint("--pid=", pid)}, words...)
			if output, err := exec.CommandContext(s.ctx, "vgdb", arguments...).CombinedOutput(); err != nil {
				failures[i] = fmt.Errorf("vgdb %s: %w: %s", words[0], err, output)
			}
		})
	}
	group.Wait()
	return errors.Join(failures...)
}

// count returns the instructions of all brokers during a step, and the step's duration in seconds.
// It keeps callgrind's files under the name of the step.
func (s *side) count(name string, step func() error) (instructions, seconds float64, err error) {
	if err := errors.Join(os.MkdirAll(s.profiles, 0o755), s.tellCallgrind("zero")); err != nil {
		return 0, 0, err
	}
	start := time.Now()
	err = step()
	seconds = time.Since(start).Seconds()
	if err = errors.Join(err, s.tellCallgrind("dump")); err != nil {
		return 0, 0, err
	}
	for broker := 1; broker <= brokers; broker++ {
		dumps, _ := filepath.Glob(fmt.Sprintf("%s/callgrind%d.*", s.cluster.dir, broker))
		if len(dumps) != 1 {
			return 0, 0, fmt.Errorf("callgrind wrote %d files for broker %d, instead of one", len(dumps), broker)
		}
		text, err := os.ReadFile(dumps[0])
		kept := filepath.Join(s.profiles, fmt.Sprintf("%s-%s-%d.callgrind", s.system, name, broker))
		if err = errors.Join(err, os.WriteFile(kept, text, 0o644), os.Remove(dumps[0])); err != nil {
			return 0, 0, err
		}
		total := numberAfter(kept, "\ntotals:")
		if total == 0 {
			return 0, 0, fmt.Errorf("%s has no total", kept)
		}
		instructions += total
	}
	return instructions, seconds, nil
}

// The replicas must stay unparked during the idle time of countPerEntry.
const parkFlag = "--replica-park-after-ms=15000"

// countInstructions counts the instructions per entry of new replicas, and again after all of them
// were parked.
func countInstructions(s *side) (round, error) {
	p, err := s.newFixedProducer(countedShape)
	return func() (sample, error) {
		if err := s.tellCallgrind("instrumentation", "on"); err != nil {
			return nil, err
		}
		measured, err := p.countPerEntry("")
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(s.ctx, time.Minute)
		defer cancel()
		if err := eventually(ctx, func() error { return s.checkParked(brokers * countedShape.partitions) }); err != nil {
			return nil, err
		}
		woken, err := p.countPerEntry("woken-")
		measured["woken_instructions"] = woken["instructions"]
		return measured, err
	}, err
}

func (s *side) checkParked(wanted int) error {
	parked, err := s.counter(s.ctx, "drave_replicas_parked")
	if err == nil && int(parked) != wanted {
		err = fmt.Errorf("%.0f replicas are parked, instead of %d", parked, wanted)
	}
	return err
}

// countPerEntry counts the instructions of a fixed load, less those of an equally long idle time.
// The names of callgrind's files include the prefix.
func (p *fixedProducer) countPerEntry(prefix string) (sample, error) {
	s, requests := p.side, p.scaled(400)
	latencies, err := p.send(requests / 4)
	if err != nil {
		return nil, err
	}
	busy, busySeconds, err := s.count(prefix+"load", func() (err error) { latencies, err = p.send(requests); return err })
	if err != nil {
		return nil, err
	}
	// The last commit notices are not idle work.
	_ = sleep(s.ctx, 3*time.Second)
	idle, idleSeconds, err := s.count(prefix+"idle", func() error { return sleep(s.ctx, 5*time.Second) })
	entries, idleShare := float64(requests*countedShape.batches), idle/idleSeconds*busySeconds
	logf("  %s: %.0f entries; callgrind's files are %s/%s-%s{load,idle}-{1,2,3}.callgrind", s.system, entries, s.profiles, s.system, prefix)
	return sample{"instructions": (busy - idleShare) / entries, "idle_instructions": idleShare / entries,
		"of_offered_rate": 100 * float64(requests) / busySeconds / countedShape.requestsPerSecond,
		"response_ms":     median(latencies)}, errors.Join(err, s.checkParked(0), p.checkEndOffsets())
}

// pidList formats the brokers' process ids for perf.
func (c *cluster) pidList() string {
	var pids []string
	for _, pid := range c.pids {
		pids = append(pids, strconv.Itoa(pid))
	}
	return strings.Join(pids, ",")
}

// startPerf records a profile of the brokers until stop is called.
func (s *side) startPerf(row string) (stop func(), err error) {
	path := filepath.Join(s.profiles, fmt.Sprintf("%s-%s.perf", s.system, row))
	perf := exec.Command("perf", "record", "--freq=999", "--no-buildid-cache", "--pid="+s.pidList(), "--output="+path)
	perf.Stderr, perf.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err = os.MkdirAll(s.profiles, 0o755); err == nil {
		err = perf.Start()
	}
	if err != nil {
		return func() {}, err
	}
	return func() { _, _ = perf.Process.Signal(os.Interrupt), perf.Wait() }, nil
}
