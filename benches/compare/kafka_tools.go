// The loads of kafka-producer-perf-test and kafka-consumer-perf-test. Rates and latencies are the
// tools' own figures.

package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

const perfTestValueBytes = 1024

// A perfTest runs the tools on one topic, in a JVM that stays up until the end of the row.
type perfTest struct {
	*topic
	input  io.Writer
	output *bufio.Scanner
}

func (s *side) newPerfTest() (*perfTest, error) {
	t, err := s.createTopic(6)
	if err != nil {
		return nil, err
	}
	input, output, err := s.startJava("Repeat.java")
	return &perfTest{t, input, output}, err
}

// startJava runs a source file with Kafka's libraries, at most until the end of the row.
func (s *side) startJava(source string, arguments ...any) (io.Writer, *bufio.Scanner, error) {
	java := exec.Command(s.kafkaScript(), "java", filepath.Join(s.repository, "benches/compare", source))
	for _, it := range arguments {
		java.Args = append(java.Args, fmt.Sprint(it))
	}
	java.Env, java.Stderr = append(os.Environ(), "HEAP=512m"), os.Stderr
	java.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	input, err := java.StdinPipe()
	if err != nil {
		return nil, nil, err
	}
	output, err := java.StdoutPipe()
	if err == nil {
		err = java.Start()
	}
	if err != nil {
		return nil, nil, err
	}
	context.AfterFunc(s.ctx, func() { _, _ = java.Process.Kill(), java.Wait() })
	return input, bufio.NewScanner(output), nil
}

// run returns the output of a tool.
func (t *perfTest) run(class string, records int, options string) (output string, err error) {
	_, err = fmt.Fprintf(t.input, "org.apache.kafka.tools.%s --bootstrap-server %s --topic %s --num-records %d %s\n",
		class, strings.Join(t.addresses, ","), t.name, records, options)
	for err == nil && t.output.Scan() {
		if t.output.Text() == "end of run" {
			return output, nil
		}
		output += t.output.Text() + "\n"
	}
	return "", fmt.Errorf("the JVM of %s has exited: %s", class, output)
}

var producerSummary = regexp.MustCompile(`(\d+) records sent, ([\d.]+) records/sec .* (\d+) ms 99th`)

func parseProducerTest(output string) (sample, error) {
	found := producerSummary.FindStringSubmatch(output)
	if found == nil {
		return nil, fmt.Errorf("kafka-producer-perf-test printed no summary: %s", output)
	}
	return sample{"records": field(found[1], 0), "mb_s": field(found[2], 0) * perfTestValueBytes / 1e6, "p99_ms": field(found[3], 0)}, nil
}

// parseConsumerTest reads a header and a line of values, which are separated by commas.
func parseConsumerTest(output string) (sample, error) {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	names, values := strings.Split(lines[0], ", "), strings.Split(lines[len(lines)-1], ", ")
	records, rate := slices.Index(names, "data.consumed.in.nMsg"), slices.Index(names, "fetch.nMsg.sec")
	if len(lines) < 2 || len(names) != len(values) || records < 0 || rate < 0 {
		return nil, fmt.Errorf("kafka-consumer-perf-test printed no summary: %s", output)
	}
	return sample{"records": field(values[records], 0), "mb_s": field(values[rate], 0) * perfTestValueBytes / 1e6}, nil
}

// measure adds the brokers' usage to the figures of a tool.
func (t *perfTest) measure(class string, records int, options string, parse func(string) (sample, error)) (sample, error) {
	m := t.meter()
	output, err := t.run(class, records, options)
	if err != nil {
		return nil, err
	}
	usage := m.sample()
	s, err := parse(output)
	if err != nil {
		return nil, err
	}
	if s["records"] != float64(records) {
		return nil, fmt.Errorf("%s reported %.0f of %d records", class, s["records"], records)
	}
	s[machineCPU.key], s[memory.key] = usage[machineCPU.key], usage[memory.key]
	s["cpu_s_gb"] = m.cpuSeconds() / (s["records"] * perfTestValueBytes / 1e9)
	return s, nil
}

func (t *perfTest) produce(records int) (sample, error) {
	s, err := t.measure("ProducerPerformance", records, fmt.Sprint("--throughput -1 --record-size ", perfTestValueBytes), parseProducerTest)
	if err != nil {
		return nil, err
	}
	t.records.Add(int64(records))
	return s, t.checkEndOffsets()
}

func producerPerfTest(s *side) (round, error) {
	t, err := s.newPerfTest()
	return func() (sample, error) { return t.produce(s.scaled(50_000)) }, err
}

func consumerPerfTest(s *side) (round, error) {
	t, err := s.newPerfTest()
	records := s.scaled(200_000)
	if err == nil {
		_, err = t.produce(records)
	}
	return func() (sample, error) {
		return t.measure("ConsumerPerformance", records, fmt.Sprintf("--group %s-round%d", t.name, s.roundNumber), parseConsumerTest)
	}, err
}
