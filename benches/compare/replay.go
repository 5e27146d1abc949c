// The loads in which consumers of different clients replay one topic of large batches.

package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// A reader reads a whole topic with a new consumer, checks the records, and returns the time.
type reader func() (time.Duration, error)

// A library returns the reader of a client library for the topic of a producer.
type library func(*producer) (reader, error)

func franzGo(options ...kgo.Opt) library {
	return func(p *producer) (reader, error) {
		return func() (time.Duration, error) { return p.readAll(options...) }, nil
	}
}

// librdkafka runs kcat. With its default queue, librdkafka would pause for 1 s whenever that is full.
func librdkafka(p *producer) (reader, error) {
	return func() (time.Duration, error) {
		command := exec.CommandContext(p.ctx, "kcat", "-C", "-q", "-b", strings.Join(p.addresses, ","), "-t", p.name, "-o", "0",
			"-c", fmt.Sprint(p.records.Load()), "-f", `%p %o\n`, "-X", "queued.min.messages=10000000", "-X", "queued.max.messages.kbytes=2097151")
		command.Stderr = os.Stderr
		start := time.Now()
		output, err := command.Output()
		if err != nil {
			return 0, fmt.Errorf("kcat: %w", err)
		}
		return time.Since(start), checkOffsets(output, p.records.Load())
	}, nil
}

// checkOffsets verifies that lines of a partition and an offset list all records in order.
func checkOffsets(output []byte, records int64) error {
	next, read := map[string]int64{}, int64(0)
	for lines := bufio.NewScanner(bytes.NewReader(output)); lines.Scan(); read++ {
		partition, offset, _ := strings.Cut(lines.Text(), " ")
		if offset != strconv.FormatInt(next[partition], 10) {
			return fmt.Errorf("partition %s returned offset %s instead of %d", partition, offset, next[partition])
		}
		next[partition]++
	}
	if read != records {
		return fmt.Errorf("read %d records, but %d were written", read, records)
	}
	return nil
}

func javaClient(p *producer) (reader, error) {
	input, output, err := p.startJava("Replay.java", strings.Join(p.addresses, ","), p.name, p.partitions, p.records.Load(), p.load.valueBytes)
	return func() (time.Duration, error) {
		if _, err := fmt.Fprintln(input); err != nil || !output.Scan() {
			return 0, errors.New("the Java consumer has exited")
		}
		ns, err := strconv.ParseInt(output.Text(), 10, 64)
		return time.Duration(ns), err
	}, err
}

// replayedTopic returns the topic that consecutive replay rows share. The first of them writes it.
func (s *side) replayedTopic() (*producer, error) {
	if written := s.replayed; written != nil {
		t := &topic{side: s, name: written.name, id: written.id, partitions: written.partitions}
		t.records.Store(written.records.Load())
		return &producer{topic: t, load: largeBatches}, t.checkEndOffsets()
	}
	p, err := s.filled(largeBatches, 700e6)
	if err != nil {
		return nil, err
	}
	s.replayed = p.topic
	s.forgetTopic(p.name)
	return p, s.displaceCache()
}

// deleteReplayedTopics frees the space of the shared topics for a row that does not read them.
func (b *bench) deleteReplayedTopics(ctx context.Context) {
	var sides []*side
	for system, c := range b.clusters {
		if c != nil && c.replayed != nil {
			c.topics, c.replayed = append(c.topics, c.replayed.name), nil
			sides = append(sides, b.newSide(ctx, system, c))
		}
	}
	if sides != nil {
		b.cleanUp(ctx, sides)
	}
}

// replay prepares rounds in which at least two consumers read the topic in turn, the first from disk.
func replay(client library, consumers int) prepare {
	return func(s *side) (round, error) {
		p, err := s.replayedTopic()
		if err != nil {
			return nil, err
		}
		read, err := client(p)
		return func() (sample, error) { return p.readInTurn(read, consumers) }, err
	}
}

// replayAtOnce prepares rounds in which consumers start together, and each read the topic from disk.
func replayAtOnce(consumers int) prepare {
	return func(s *side) (round, error) {
		p, err := s.replayedTopic()
		return func() (sample, error) { return p.readCold(consumers) }, err
	}
}

// readInTurn returns the figures of a cold read, those of a second read under keys that begin with
// "again_", those of the last of any further reads under "last_", and the device reads of all.
func (p *producer) readInTurn(read reader, consumers int) (sample, error) {
	next := func() (sample, error) { return p.measureReads(read, 1) }
	s, err := p.cold(next)
	if err != nil {
		return nil, err
	}
	s["all_read_per_byte"] = s[deviceReads.key]
	prefix := "again_"
	for range consumers - 1 {
		measured, err := next()
		if err != nil {
			return nil, err
		}
		for _, key := range []string{rate.key, cpuPerGB.key, deviceReads.key} {
			s[prefix+key] = measured[key]
		}
		s["all_read_per_byte"] += measured[deviceReads.key]
		prefix = "last_"
	}
	return s, nil
}
