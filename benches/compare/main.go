// Compare measures drave, Apache Kafka and an earlier drave in alternating rounds on one machine.
// README.md explains the method, and rows.go lists the loads.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"
)

type options struct {
	drave, before, rows, resultsPath, data, profiles       string
	withoutKafka, publish, resume, render, perf            bool
	pairs, endToEndRate                                    int
	scale                                                  float64
	roundTime, settleTime, warmUpMin, warmUpMax, timeLimit time.Duration
}

type bench struct {
	options
	repository, dir, peerHost string
	nextPort                  int
	// The rate that the row end-to-end has found for all systems so far, or 0.
	searchedRate int
	clusters     map[string]*cluster
	results      *results
	// This run, and its key in the results.
	current *run
	started string
}

func parseOptions() (o options) {
	flag.StringVar(&o.drave, "drave", "", "`path` of the drave binary")
	flag.StringVar(&o.before, "before", "", "`path` of an earlier drave binary, to measure as a third system")
	flag.BoolVar(&o.withoutKafka, "without-kafka", false, "do not start Kafka; the binary of --before takes its place")
	flag.StringVar(&o.rows, "rows", "default", "`names` of rows, separated by commas, in the order in which they run; also default, targets and all")
	flag.IntVar(&o.pairs, "pairs", pairsMin, "measured rounds of each system; fewer than 15 give no verdicts")
	flag.IntVar(&o.endToEndRate, "end-to-end-rate", 0, "`records` per second in the row end-to-end (default: the highest rate that saturates no system)")
	flag.DurationVar(&o.roundTime, "round", time.Second, "duration of a round")
	flag.DurationVar(&o.settleTime, "settle", 50*time.Second, "idle time for background work, such as packing")
	flag.DurationVar(&o.warmUpMin, "warm-up", warmUpDefault, "shortest time for which Kafka runs the load of each row before it is measured")
	flag.DurationVar(&o.warmUpMax, "warm-up-max", 15*time.Minute, "longest warm-up in each row; if Kafka is not steady by then, the row is measured but not published")
	flag.DurationVar(&o.timeLimit, "time-limit", 24*time.Hour, "time after which the remaining rows are not measured")
	flag.Float64Var(&o.scale, "scale", 1, "factor for data sizes and large partition counts, to test the benchmark itself")
	flag.StringVar(&o.data, "data", os.TempDir(), "`directory` for the brokers' data; needs 50 GB on a disk")
	flag.StringVar(&o.resultsPath, "results", "", "`path` of the raw results (default target/bench.json, or "+publishedResults+" with --render --publish)")
	flag.StringVar(&o.profiles, "profiles", "", "`directory` for the timelines and the files of callgrind and perf (default target/profiles)")
	flag.BoolVar(&o.perf, "perf", false, "record a profile of drave's brokers in each row, with perf")
	flag.BoolVar(&o.publish, "publish", false, "replace the measured rows in docs/PERFORMANCE.md and README.md")
	flag.BoolVar(&o.resume, "resume", false, "keep the complete rows of the saved results, and measure the others")
	flag.BoolVar(&o.render, "render", false, "only print or publish the saved results")
	flag.Usage = func() {
		flag.PrintDefaults()
		logf("\nRows (+ is one of the targets; * runs only when named, or with all):")
		for _, r := range rows {
			logf("  %-27s%s", r.name+map[bool]string{true: "+"}[r.hasTargets()]+map[bool]string{true: "*"}[r.isOptional], r.title)
		}
	}
	flag.Parse()
	return o
}

func logf(format string, values ...any) { fmt.Fprintf(os.Stderr, format+"\n", values...) }

func main() {
	var err error
	if delay, unset := time.ParseDuration(os.Getenv(delayVariable)); unset == nil {
		err = runDelayer(delay)
	} else if delay, unset := time.ParseDuration(os.Getenv(flushDelayVariable)); unset == nil {
		runSlowDisk(os.Args[1], delay)
	} else {
		b := bench{options: parseOptions(), repository: os.Getenv("REPOSITORY"), peerHost: "127.0.0.1",
			nextPort: 27000, clusters: map[string]*cluster{}}
		err = b.run()
	}
	if err != nil {
		logf("error: %v", err)
		os.Exit(1)
	}
}

func selectRows(names string) (selected []row, err error) {
	for name := range strings.SplitSeq(names, ",") {
		isKnown := false
		for _, r := range rows {
			if name == r.name || name == "all" || name == "default" && !r.isOptional || name == "targets" && r.hasTargets() {
				isKnown = true
				if !slices.ContainsFunc(selected, func(it row) bool { return it.name == r.name }) {
					selected = append(selected, r)
				}
			}
		}
		if !isKnown {
			return nil, fmt.Errorf("there is no row %q; --help lists them", name)
		}
	}
	return selected, nil
}

// systemsOf returns the systems of a row. Without Kafka, the earlier binary takes its place.
func (b *bench) systemsOf(r row) []string {
	systems := slices.Clone(r.systems)
	if b.withoutKafka && slices.Contains(systems, kafka) && !slices.Contains(systems, before) {
		systems = append(systems, before)
	}
	return slices.DeleteFunc(systems, func(it string) bool {
		return it == before && b.before == "" || isKafka(it) && b.withoutKafka
	})
}

// companionOf returns the system whose long-running cluster a system needs in a row, or "".
func (b *bench) companionOf(r row, system string) string {
	switch {
	case r.companion == sameBinary:
		return system
	case r.companion == kafka && b.withoutKafka:
		return drave
	}
	return r.companion
}

func (b *bench) binary(system string) string {
	if system == before {
		return b.before
	}
	return b.drave
}

func (b *bench) run() error {
	rendersPublished := b.publish && b.render && b.resultsPath == ""
	if rendersPublished {
		b.resultsPath = filepath.Join(b.repository, publishedResults)
	} else if b.resultsPath == "" {
		b.resultsPath = filepath.Join(b.repository, "target/bench.json")
	}
	if b.profiles == "" {
		b.profiles = filepath.Join(b.repository, "target/profiles")
	}
	selected, err := selectRows(b.rows)
	switch {
	case err != nil:
		return err
	case flag.NArg() > 0:
		return fmt.Errorf("unexpected argument %q; --help lists the options", flag.Arg(0))
	case b.pairs < 1 || b.endToEndRate < 0 || b.scale <= 0 || b.roundTime <= 0:
		return errors.New("--pairs, --end-to-end-rate, --scale and --round must be positive")
	case b.publish && b.scale != 1:
		return errors.New("--publish needs --scale 1, because the pages state the sizes")
	case b.publish && b.warmUpMin < warmUpDefault:
		return fmt.Errorf("--publish needs a --warm-up of at least %v, because Kafka's cost can pause before it falls again", warmUpDefault)
	case b.publish && b.perf:
		return errors.New("--publish excludes --perf, which slows the brokers down")
	case b.publish && b.withoutKafka:
		return errors.New("--publish excludes --without-kafka, because the pages compare with Kafka")
	case b.render:
		if b.results, err = loadResults(b.resultsPath); err == nil {
			fmt.Print(b.results.report())
			err = b.save()
		}
		if err == nil && !rendersPublished {
			err = b.checkWarm()
		}
		return err
	case b.drave == "":
		return errors.New("--drave is required")
	}
	if err := checkCgroups(); err != nil {
		return err
	}
	if err := b.enterNetwork(selected); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	ctx, cancel := context.WithTimeoutCause(ctx, b.timeLimit, errors.New("the run reached its time limit"))
	defer cancel()
	if b.dir, err = os.MkdirTemp(b.data, "drave-bench-"); err != nil {
		return err
	}
	// Also on a panic: nothing else stops Kafka.
	defer func() {
		for _, c := range b.clusters {
			if c != nil {
				c.stop()
			}
		}
		if b.results == nil || len(b.failed(selected)) == 0 {
			_ = os.RemoveAll(b.dir)
		}
	}()
	if err := b.createCertificates(); err != nil {
		return err
	}
	if err := b.openResults(); err != nil {
		return err
	}
	// The load generator shares the cores with the brokers, so it trades memory for CPU time.
	debug.SetGCPercent(400)
	start := time.Now()
	for _, r := range selected {
		if b.results.isComplete(r.name) && b.results.Rows[r.name].isWarm() {
			continue
		}
		if ctx.Err() != nil {
			break
		}
		logf("%4.0f s: %s", time.Since(start).Seconds(), r.name)
		if !r.sharesTopic {
			b.deleteReplayedTopics(ctx)
		}
		result := b.measure(ctx, r)
		fmt.Print(result.section(r))
		// An interruption is not a failure of a system, and must not replace a published row.
		if ctx.Err() != nil && len(result.Errors) > 0 {
			break
		}
		b.results.Rows[r.name] = result
		if err := b.save(); err != nil {
			return err
		}
	}
	fmt.Print(b.results.targets())
	logf("%4.0f s: the raw results are in %s", time.Since(start).Seconds(), b.resultsPath)
	var failure error
	if names := b.failed(selected); len(names) > 0 {
		failure = fmt.Errorf("not measured: %s; the brokers' logs are in %s, and --resume repeats these rows", strings.Join(names, ", "), b.dir)
	}
	return errors.Join(failure, b.checkWarm())
}

func (b *bench) failed(selected []row) (names []string) {
	for _, r := range selected {
		if !b.results.isComplete(r.name) {
			names = append(names, r.name)
		}
	}
	return names
}

// checkWarm names the rows whose Kafka was not steady. They are an error only with --publish.
func (b *bench) checkWarm() error {
	names := strings.Join(b.results.coldRows(), ", ")
	switch {
	case names == "":
		return nil
	case b.publish:
		return fmt.Errorf("not published, because Kafka was not steady: %s; --resume repeats these rows", names)
	}
	logf("Kafka was not steady, so --publish would leave out: %s", names)
	return nil
}

// enterNetwork installs Kafka while the network is reachable, and then leaves that network.
func (b *bench) enterNetwork(selected []row) error {
	if os.Getenv(isolatedVariable) != "" {
		b.peerHost = privatePeerHost
		return setUpNetwork()
	}
	if slices.ContainsFunc(selected, func(r row) bool {
		return r.usesKafkaTools || slices.ContainsFunc(b.systemsOf(r), isKafka) || b.companionOf(r, drave) == kafka
	}) {
		install := exec.Command(b.kafkaScript(), "install")
		install.Stderr = os.Stderr
		if err := install.Run(); err != nil {
			return fmt.Errorf("installing Kafka: %w; --without-kafka measures only drave", err)
		}
	}
	isolate()
	return nil
}

func (b *bench) versions() (map[string]string, error) {
	versions := map[string]string{}
	for system, path := range map[string]string{drave: b.drave, before: b.before} {
		if path != "" {
			output, err := exec.Command(path, "--version").Output()
			if err != nil {
				return nil, fmt.Errorf("%s --version: %w", path, err)
			}
			versions[system], _, _ = strings.Cut(string(output), "\n")
		}
	}
	pom, _ := os.ReadFile(filepath.Join(b.repository, "benches/kafka/pom.xml"))
	if found := regexp.MustCompile(`kafka_2.13</artifactId>\s*<version>(.*)</`).FindSubmatch(pom); found != nil {
		versions[kafka] = "Apache Kafka " + string(found[1])
	}
	if build, ok := debug.ReadBuildInfo(); ok {
		for _, module := range build.Deps {
			if module.Path == "github.com/twmb/franz-go" {
				versions["client"] = "franz-go " + module.Version
			}
		}
	}
	return versions, nil
}

// openResults creates or resumes the results, and adds this run to them.
func (b *bench) openResults() error {
	versions, err := b.versions()
	if err != nil {
		return err
	}
	r, err := loadResults(b.resultsPath)
	if !b.resume || errors.Is(err, fs.ErrNotExist) {
		r = newResults()
	} else if err != nil {
		return err
	}
	for _, earlier := range r.Runs {
		for system, version := range versions {
			if saved := earlier.Versions[system]; saved != "" && saved != version {
				return fmt.Errorf("cannot resume: %s has results of %s, not of %s", b.resultsPath, saved, version)
			}
		}
	}
	b.started, b.current = time.Now().UTC().Format(time.RFC3339), &run{Versions: versions, Machine: describeMachine(), Command: commandLine()}
	b.current.Disk, err = describeDisk(b.dir, map[bool]int{true: 1e9, false: poolBytes}[b.publish])
	b.results, r.Runs[b.started] = r, b.current
	return err
}

// commandLine returns the command of this run, without the paths of this machine.
func commandLine() string {
	words := []string{"benches/compare/run"}
	flag.Visit(func(it *flag.Flag) {
		value := "=" + it.Value.String()
		if slices.Contains([]string{"drave", "before", "data", "results", "profiles"}, it.Name) {
			value = "=PATH"
		}
		words = append(words, "--"+it.Name+strings.TrimSuffix(value, "=true"))
	})
	return strings.Join(words, " ")
}

func (b *bench) save() error {
	if err := b.results.save(b.resultsPath); err != nil || !b.publish {
		return err
	}
	return b.results.publish(b.repository)
}
