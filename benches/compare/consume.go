// The loads that measure consumers.

package main

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var largeBatches = load{partitions: 6, valueBytes: 1024, options: []kgo.Opt{uncompressed}}

// fill writes this much data, multiplied by --scale.
func (p *producer) fill(bytes float64) error {
	return p.sendAll(int(p.scale * bytes / float64(p.load.valueBytes)))
}

// filled creates a topic and fills it.
func (s *side) filled(l load, bytes float64) (*producer, error) {
	p, err := s.newProducer(l)
	if err != nil {
		return nil, err
	}
	return p, p.fill(bytes)
}

// withData prepares a load whose rounds read one topic of large batches.
func withData(bytes float64, measure func(*producer) (sample, error)) prepare {
	return func(s *side) (round, error) {
		p, err := s.filled(largeBatches, bytes)
		if err == nil {
			err = s.displaceCache()
		}
		return func() (sample, error) { return measure(p) }, err
	}
}

// read measures concurrent consumers that each read the whole topic with franz-go's defaults.
func (p *producer) read(consumers int) (sample, error) {
	return p.measureReads(func() (time.Duration, error) { return p.readAll() }, consumers)
}

func (p *producer) measureReads(read reader, consumers int) (sample, error) {
	var group sync.WaitGroup
	durations, failures, m := make([]float64, consumers), make([]error, consumers), p.meter()
	for i := range consumers {
		group.Go(func() {
			duration, err := read()
			durations[i], failures[i] = duration.Seconds(), err
		})
	}
	group.Wait()
	s, bytes := m.sample(), p.storedBytes()*float64(consumers)
	s["mb_s"] = bytes / 1e6 / slices.Max(durations)
	s["cpu_s_gb"] = m.cpuSeconds() / (bytes / 1e9)
	s["read_per_byte"] = (p.deviceReadBytes() - m.read) / p.storedBytes()
	return s, errors.Join(failures...)
}

func (p *producer) readCold(consumers int) (sample, error) {
	return p.cold(func() (sample, error) { return p.read(consumers) })
}

// readAgain ends a round that has read the topic once. drave caches data at its second read, so
// the next round's read would otherwise not be a first read, even after an eviction.
func (p *producer) readAgain() error {
	_, err := p.readAll()
	return err
}

// drainBacklog reads the topic from disk, up to its present end, while its producer continues.
func drainBacklog(p *producer) (sample, error) {
	measured, err := p.cold(p.drain)
	if err != nil {
		return nil, err
	}
	return measured, p.readAgain()
}

func (p *producer) drain() (sample, error) {
	// The producer must be connected again, if the brokers have restarted.
	if err := p.sendAll(1); err != nil {
		return nil, err
	}
	var bytes float64
	var duration time.Duration
	backlogBytes, cpu, read := p.storedBytes(), p.cpuSeconds(), p.deviceReadBytes()
	backlog, drained := p.records.Load(), make(chan error, 1)
	time.AfterFunc(leadIn, func() {
		c, err := p.newConsumer()
		if err == nil {
			duration, err = c.readAndClose(backlog, p.load.valueBytes)
			bytes = float64(c.read.Load()) * float64(p.load.valueBytes)
		}
		drained <- err
	})
	s, err := p.pacedWhile(10_000, func(int) bool { return len(drained) == 0 })
	if err = errors.Join(err, <-drained); err != nil {
		return nil, err
	}
	s["mb_s"] = bytes / 1e6 / duration.Seconds()
	s[cpuPerGB.key] = (p.cpuSeconds() - cpu) / (bytes / 1e9)
	s[deviceReads.key] = (p.deviceReadBytes() - read) / backlogBytes
	return s, nil
}

// freshSmallBatches writes a new topic in each round, and reads it before drave has packed it.
func freshSmallBatches(s *side) (round, error) {
	return func() (sample, error) {
		p, err := s.filled(smallBatches, 15e6)
		if err == nil {
			err = s.displaceCache()
		}
		if err != nil {
			return nil, err
		}
		return p.evicted(func() (sample, error) { return p.read(1) })
	}, nil
}

// settledSmallBatches counts the device's writes until drave has packed the batches. Each round
// then reads them.
func settledSmallBatches(s *side) (round, error) {
	written := func() (float64, error) {
		synced := syncFileSystem(s.cluster.dir)
		bytes, err := deviceWrittenBytes(s.cluster.dir)
		return bytes, errors.Join(synced, err)
	}
	// The writes that create the topic are not counted.
	p, err := s.newProducer(smallBatches)
	before, unknown := written()
	if err = errors.Join(err, unknown); err != nil {
		return nil, err
	}
	if err = p.fill(100e6); err == nil && !isKafka(s.system) {
		err = sleep(s.ctx, s.settleTime)
	}
	after, unknown := written()
	return func() (sample, error) {
		measured, err := p.readCold(1)
		// The writes were measured once, so they must not count as many pairs.
		if err == nil && s.roundNumber == 0 {
			measured["written_per_byte"] = (after - before) / p.storedBytes() / brokers
		}
		return measured, errors.Join(err, p.readAgain())
	}, errors.Join(err, unknown, s.displaceCache())
}

// emptyFetches prepares a fetch session for many empty partitions of one broker.
func emptyFetches(s *side) (round, error) {
	t, err := s.createAssignedTopic(s.scaled(3000), onlyOn(1))
	if err != nil {
		return nil, err
	}
	request := kmsg.NewPtrFetchRequest()
	request.MinBytes, request.SessionEpoch = 1, 0
	request.Topics = []kmsg.FetchRequestTopic{{Topic: t.name, TopicID: t.id}}
	for i := range int32(t.partitions) {
		partition := kmsg.NewFetchRequestTopicPartition()
		partition.Partition, partition.PartitionMaxBytes = i, 1<<20
		request.Topics[0].Partitions = append(request.Topics[0].Partitions, partition)
	}
	broker := s.client.Broker(1)
	fetch := func() error {
		response, err := request.RequestWith(s.ctx, broker)
		if err != nil {
			return err
		}
		err = kerr.ErrorForCode(response.ErrorCode)
		for _, topic := range response.Topics {
			for _, partition := range topic.Partitions {
				if partition.ErrorCode != 0 || request.SessionEpoch > 0 {
					return fmt.Errorf("partition %d is in the response, with error code %d", partition.Partition, partition.ErrorCode)
				}
			}
		}
		if err == nil && response.SessionID == 0 {
			err = errors.New("the broker has not created a fetch session")
		}
		request.SessionID, request.SessionEpoch, request.Topics = response.SessionID, request.SessionEpoch+1, nil
		return err
	}
	return func() (sample, error) {
		var latencies []float64
		for m := s.meter(); ; {
			start := time.Now()
			if err := fetch(); err != nil {
				return nil, err
			}
			latencies = append(latencies, 1000*time.Since(start).Seconds())
			if time.Since(m.start) > s.roundTime/3 {
				return sample{"fetch_ms": median(latencies), "cpu_us_fetch": 1e6 * m.cpuSeconds() / float64(len(latencies))}, nil
			}
		}
	}, fetch()
}

type lineCounter int64

func (count *lineCounter) Write(text []byte) (int, error) {
	*count += lineCounter(bytes.Count(text, []byte{'\n'}))
	return len(text), nil
}

// consumeAsJSON measures the CPU time of a command that prints a topic as JSON.
func consumeAsJSON(s *side) (round, error) {
	p, err := s.filled(load{partitions: 6, valueBytes: 200, isJSON: true, options: []kgo.Opt{uncompressed}}, 20e6)
	return func() (sample, error) {
		records := strconv.FormatInt(p.records.Load(), 10)
		command := exec.CommandContext(s.ctx, s.binary(s.system), "consume", p.name, "--bootstrap", s.addresses[0],
			"--from-beginning", "--max-messages", records, "--output", "json")
		if s.system == kcat {
			command = exec.CommandContext(s.ctx, "kcat", "-C", "-q", "-J", "-t", p.name, "-b", s.addresses[0], "-o", "0", "-c", records)
		}
		var lines lineCounter
		command.Stdout = &lines
		if err := command.Run(); err != nil {
			return nil, err
		}
		if int64(lines) != p.records.Load() {
			return nil, fmt.Errorf("printed %d lines for %s records", lines, records)
		}
		cpu := command.ProcessState.UserTime() + command.ProcessState.SystemTime()
		return sample{"cpu_us_record": 1e6 * cpu.Seconds() / float64(lines)}, nil
	}, err
}
