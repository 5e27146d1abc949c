package main

import (
	"bufio"
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// rounds returns one sample for each value. Each also has the figures of common.
func rounds(key string, common sample, values ...float64) (samples []sample) {
	for _, value := range values {
		s := sample{key: value}
		for key, value := range common {
			s[key] = value
		}
		samples = append(samples, s)
	}
	return samples
}

func always(value float64) []float64 { return slices.Repeat([]float64{value}, pairsMin) }

// except replaces the first values.
func except(values []float64, first ...float64) []float64 {
	return append(first, values[len(first):]...)
}

// upTo returns 1 to n, multiplied by a factor.
func upTo(n int, factor float64) (values []float64) {
	for i := range n {
		values = append(values, factor*float64(i+1))
	}
	return values
}

func TestMediansAndPercentiles(t *testing.T) {
	if got := summarize([]float64{9, 1, 4, 2}); got != (summary{count: 4, median: 3}) {
		t.Error(got)
	}
	values := upTo(200, 1)
	if got := []float64{percentile(values, 50), percentile(values, 99), percentile(values[:1], 99)}; !slices.Equal(got, []float64{100, 198, 1}) {
		t.Error(got)
	}
}

func TestTheIntervalOfTheMedianHasTheRanksOfTheSignTest(t *testing.T) {
	// Each rank is the two-sided 5% critical value of the sign test, plus 1.
	for n, rank := range map[int]int{1: 0, 5: 0, 6: 1, 8: 1, 9: 2, 12: 3, 14: 3, 15: 4, 16: 4, 17: 5, 20: 6, 25: 8, 30: 10, 50: 18, 100: 40, 1000: 469} {
		if got := intervalRank(n); got != rank {
			t.Errorf("%d values: rank %d instead of %d", n, got, rank)
		}
	}
	if got := summarize([]float64{15, 3, 8, 1e9, 12, 5, 4, 7, 0, 6, 11, 9, 2, 10, 13}); got != (summary{15, 8, 4, 12}) {
		t.Error(got)
	}
}

func TestFixedRequestsHaveOneLeaderAndWriteToAllPartitionsEqually(t *testing.T) {
	for _, sh := range []shape{{3, 3, 1, 1}, {3, 21, 7, 1}, {3, 900, 20, 1}, countedShape} {
		writes := make([]int, sh.partitions)
		for request := range 2 * sh.partitions / sh.batches {
			partitions := sh.partitionsOf(request)
			for _, it := range partitions {
				if writes[it]++; sh.leader(it) != sh.leader(partitions[0]) {
					t.Errorf("%v: %v have several leaders", sh, partitions)
				}
			}
		}
		if slices.Min(writes) != 2 || slices.Max(writes) != 2 {
			t.Error(sh, writes)
		}
	}
}

func TestRatiosArePaired(t *testing.T) {
	// The ranges of the two systems overlap, but drave is twice as fast in each pair.
	s, v := compare(rate, rounds(rate.key, nil, upTo(15, 2)...), rounds(rate.key, nil, upTo(15, 1)...))
	if s != (summary{15, 2, 2, 2}) || v != win {
		t.Error(s, v)
	}
}

func TestVerdicts(t *testing.T) {
	busy, behind := sample{"machine_cpu": 90}, sample{"of_offered_rate": 80}
	for name, it := range map[string]struct {
		metric       metric
		ours, theirs []float64
		theirLoad    sample
		wanted       verdict
	}{
		"higher throughput":       {rate, always(11), always(10), nil, win},
		"lower throughput":        {rate, always(9), always(10), nil, loss},
		"lower cost":              {cores, always(9), always(10), nil, win},
		"higher cost":             {cores, always(11), always(10), nil, loss},
		"three pairs disagree":    {rate, except(always(20), 9, 1, 9), always(10), nil, win},
		"four pairs disagree":     {rate, except(always(20), 9, 9, 9, 9), always(10), nil, tie},
		"the interval ends at 1":  {rate, except(always(20), 10, 10, 10, 10), always(10), nil, tie},
		"both are zero":           {deviceReads, always(0), always(0), nil, tie},
		"only the other is zero":  {deviceReads, always(1), always(0), nil, loss},
		"14 pairs":                {rate, always(20)[:14], always(10)[:14], nil, tooFewPairs},
		"the other has failed":    {rate, always(20), nil, nil, unmeasured},
		"latency with spare CPU":  {p99, always(1), always(10), sample{"machine_cpu": 89}, win},
		"latency at full CPU":     {p99, always(1), always(10), busy, saturated},
		"latency below the rate":  {p99, always(1), always(10), behind, saturated},
		"throughput at full load": {rate, always(20), always(10), busy, win},
	} {
		if _, got := compare(it.metric, rounds(it.metric.key, nil, it.ours...), rounds(it.metric.key, it.theirLoad, it.theirs...)); got != it.wanted {
			t.Errorf("%s: verdict %d instead of %d", name, got, it.wanted)
		}
	}
}

func TestTheOrderSwapsInEachRound(t *testing.T) {
	if !slices.Equal(order(3, 0), []int{0, 1, 2}) || !slices.Equal(order(3, 1), []int{2, 1, 0}) {
		t.Error(order(3, 0), order(3, 1))
	}
}

func TestTheRateSearchBracketsTheLimit(t *testing.T) {
	for _, limit := range []float64{50, 31_999, 32_000, 39_000, 2e6} {
		probes := 0
		got, err := searchRate(32_000, func(rate float64) (bool, error) { probes++; return rate <= limit, nil })
		if err != nil || got > limit || got*1.26 < limit || probes > 12 {
			t.Error(limit, got, probes, err)
		}
	}
	if _, err := searchRate(32_000, func(float64) (bool, error) { return false, nil }); err == nil {
		t.Error("no rate is sustained, but the search has succeeded")
	}
}

func TestPoolsAreNotSerialThreads(t *testing.T) {
	seconds, busiest := threadSeconds(map[string]thread{"a": {1, "writer", 1}, "e": {1, "old", 50}}, map[string]thread{
		"a": {1, "writer", 3}, "b": {2, "writer", 1}, "c": {1, "pool", 9}, "d": {1, "pool", 9}, "e": {1, "old", 51}})
	if busiest != "writer" || seconds["writer"] != 3 {
		t.Error(busiest, seconds)
	}
}

func TestTheSummariesOfKafkasToolsAreParsed(t *testing.T) {
	produced, err := parseProducerTest("9 records sent, 2.0 records/sec (0.00 MB/sec), 5.0 ms avg latency, 9.0 ms max latency.\n" +
		"50 records sent, 15625.0 records/sec (15.26 MB/sec), 6.50 ms avg latency, 95.00 ms max latency, 6 ms 50th, 80 ms 95th, 90 ms 99th, 94 ms 99.9th.\n")
	if !maps.Equal(produced, sample{"records": 50, "mb_s": 16, "p99_ms": 90}) {
		t.Error(produced, err)
	}
	const header = "start.time, data.consumed.in.nMsg, nMsg.sec, fetch.nMsg.sec\n"
	if consumed, err := parseConsumerTest(header + "2026-01-01 00:00:00:000, 50, 7.0, 15625.0\n"); !maps.Equal(consumed, sample{"records": 50, "mb_s": 16}) {
		t.Error(consumed, err)
	}
	for _, parse := range []func(string) (sample, error){parseProducerTest, parseConsumerTest} {
		if s, err := parse(header); err == nil {
			t.Error(s)
		}
	}
}

func TestResultsOfAnotherMethodAreRefused(t *testing.T) {
	path := t.TempDir() + "/results.json"
	if err := (&results{Method: methodVersion - 1}).save(path); err != nil {
		t.Fatal(err)
	}
	if _, err := loadResults(path); !errors.Is(err, errOtherMethod) {
		t.Error(err)
	}
}

func TestNumbers(t *testing.T) {
	for value, wanted := range map[float64]string{0: "0", 0.0123: "0.012", 0.5: "0.500", 9.999: "10.0", 12.34: "12.3", 999.7: "1,000",
		-123456: "-123,456", 1234567: "1,234,567"} {
		if got := number(value); got != wanted {
			t.Errorf("%v is %q instead of %q", value, got, wanted)
		}
	}
}

func TestAFailedSystemLeavesTheRowAndTheOthersContinue(t *testing.T) {
	b := &bench{}
	var calls []string
	r := row{prepare: func(s *side) (round, error) {
		return func() (sample, error) {
			calls = append(calls, s.system)
			if s.system == before && s.roundNumber == 1 {
				return nil, errors.New("lost a record")
			}
			return sample{"round": float64(s.roundNumber)}, nil
		}, nil
	}}
	var sides []*side
	for _, system := range []string{drave, before} {
		sides = append(sides, b.newSide(t.Context(), system, &cluster{dir: "/proc"}))
	}
	b.alternate(r, sides, 3)
	if wanted := []string{before, drave, drave, before, before, drave, drave}; !slices.Equal(calls, wanted) {
		t.Error(calls)
	}
	if !slices.Equal(column(sides[0].samples, "round"), []float64{0, 1, 2}) || sides[0].ctx.Err() != nil || context.Cause(sides[1].ctx) == nil {
		t.Error(sides[0].samples, context.Cause(sides[0].ctx), context.Cause(sides[1].ctx))
	}
}

// pair returns a result in which each round of drave and of Kafka has these figures.
func pair(ours, theirs sample, pairs int) *rowResult {
	return &rowResult{Samples: map[string][]sample{drave: slices.Repeat([]sample{ours}, pairs), kafka: slices.Repeat([]sample{theirs}, pairs)}}
}

// pagesOf saves and loads results, and returns their pages by file name, and their report.
func pagesOf(t *testing.T, rows map[string]*rowResult) map[string]string {
	dir, old := t.TempDir(), []byte("head\n"+beginMarker+"stale\n"+endMarker+"tail\n")
	saved := results{Method: methodVersion, Runs: map[string]*run{"": {Versions: map[string]string{drave: "drave 9"}}}, Rows: rows}
	err := saved.save(dir + "/results.json")
	for _, name := range []string{readmePage, resultsPage, methodPage} {
		err = errors.Join(err, replaceFile(filepath.Join(dir, name), old))
	}
	r, unreadable := loadResults(dir + "/results.json")
	if err = errors.Join(err, unreadable); err != nil {
		t.Fatal(err)
	}
	byPath, err := r.pages(dir)
	if err != nil {
		t.Fatal(err)
	}
	pages := map[string]string{"report": r.report()}
	for path, text := range byPath {
		pages[strings.TrimPrefix(path, dir+"/")] = text
	}
	return pages
}

func expect(t *testing.T, text string, isWanted bool, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if strings.Contains(text, part) != isWanted {
			t.Errorf("%q is %s:\n%s", part, map[bool]string{true: "missing from", false: "in"}[isWanted], text)
		}
	}
}

func TestPagesShowLossesFailuresAndMissedTargets(t *testing.T) {
	rows := map[string]*rowResult{
		"write-1k":     pair(sample{"mb_s": 80, "cpu_s_gb": 3}, sample{"mb_s": 100, "cpu_s_gb": 10}, pairsMin),
		"replay-fresh": pair(sample{"mb_s": 50, "read_per_byte": 0.01}, sample{"mb_s": 100, "read_per_byte": 1.1}, pairsMin),
		"share-group":  {Samples: map[string][]sample{drave: rounds("records_s", nil, except(always(9), 11, 11, 11, 11)...), kafka: rounds("records_s", nil, always(10)...)}},
		"tls":          pair(sample{"mb_s": 9}, sample{"mb_s": 10}, pairsMin),
		"transactions": pair(sample{"transactions_s": 9}, sample{"transactions_s": 10}, pairsMin),
		"fixed-20":     pair(sample{"cpu_ms_request": 5, "memory_gb": 2}, sample{"cpu_ms_request": 10, "memory_gb": 1}, pairsMin),
		"latency":      pair(sample{"p50_ms": 5}, sample{"p50_ms": 300, "machine_cpu": 99}, pairsMin),
	}
	rows["write-1k"].Errors = map[string]string{kafkaFsync: "broker 2 has exited"}
	if r := (results{Rows: rows}); r.isComplete("write-1k") || !r.isComplete("latency") || r.isComplete("replay") {
		t.Error("--resume would repeat the wrong rows")
	}
	pages := pagesOf(t, rows)
	for _, name := range []string{readmePage, resultsPage, methodPage} {
		expect(t, pages[name], true, "head\n"+beginMarker, endMarker+"tail\n")
		expect(t, pages[name], false, "stale", "Target", "wins")
	}
	expect(t, pages[readmePage], true, "| MB/s | 80.0 | 100 | 0.80× (0.80–0.80) | Kafka |", "| 50.0 (from memory) | 100 (from disk) |")
	expect(t, pages[resultsPage], true, "| 5.00 | 300 (saturated) | not compared |", "with fsync | 80.0 | not measured | not measured |",
		"| Memory, GB | 2.00 | 1.00 | **2.00× (2.00–2.00), loss** |", "| Produce, MB/s | 9.00 | 10.0 | **0.90× (0.90–0.90), loss** |",
		"| CPU-s/GB | 3.00 | 10.0 | 0.30× (0.30–0.30) |", "| 0.90× (0.90–1.10), tie |")
	expect(t, pages[methodPage], true, "broker 2 has exited.")
	// Half the throughput is left of the centre at 540, and 0.3 times the CPU time is right of it.
	expect(t, pages[publishedChart], true, `<circle cx="493" cy="180" r="4" fill="#d1570f"/>`, `<circle cx="621" cy="100" r="4" fill="#0969da"/>`)
	expect(t, pages["report"], true, "| 0.90× (0.90–0.90) | at least 1.1× Kafka | **missed** |", "| at most 0.65× Kafka | met |",
		"| at most 270,000 | not measured |", "| 0.90× (0.90–1.10) | not behind Kafka | met (tie) |",
		"| 0.90× (0.90–0.90) | not behind Kafka | **missed** |", "Kafka with fsync was not measured: broker 2 has exited.")
}

func TestTheReadmeShowsOnlyConfirmedFiguresWithTheirLoadAndRun(t *testing.T) {
	ours, theirs := sample{"p99_ms": 5, offeredRate.key: 2000}, sample{"p99_ms": 10, offeredRate.key: 2000}
	const line = "| End-to-end latency, 100 partitions, 2,000 records/s | p99, ms | 5.00 | 10.0 | 0.50× (0.50–0.50) | "
	expect(t, pagesOf(t, map[string]*rowResult{"end-to-end": pair(ours, theirs, pairsMin)})[readmePage], true, line+"drave |\n", "This table measured drave 9.")

	pages := pagesOf(t, map[string]*rowResult{"end-to-end": pair(ours, theirs, pairsMin-1)})
	expect(t, pages[readmePage], false, "End-to-end")
	expect(t, pages[resultsPage], true, "2,000 records/s** (`end-to-end`) |\n| p99, ms | 5.00 | 10.0 | 0.50× (0.50–0.50), unconfirmed |")
	expect(t, pages[publishedChart], true, "0.50× (0.50–0.50), unconfirmed", `r="4" fill="white"`)

	theirs[machineCPU.key] = 95
	expect(t, pagesOf(t, map[string]*rowResult{"end-to-end": pair(ours, theirs, pairsMin)})[readmePage], false, "End-to-end")
}

func TestTheReadmeAndTheChartShowTheLargestLossOfEachKind(t *testing.T) {
	pages := pagesOf(t, map[string]*rowResult{
		"replay-4m":     pair(sample{"again_mb_s": 61, "again_cpu_s_gb": 1.4}, sample{"again_mb_s": 100, "again_cpu_s_gb": 1}, pairsMin),
		"replay-10m":    pair(sample{"mb_s": 92}, sample{"mb_s": 100}, pairsMin),
		"small-batches": pair(sample{"cpu_s_gb": 1.9}, sample{"cpu_s_gb": 1}, pairsMin),
		"compaction":    pair(sample{"mb_s": 93}, sample{"mb_s": 100}, pairsMin),
		"cloud-latency": pair(sample{"p50_ms": 1.2}, sample{"p50_ms": 1}, pairsMin),
		"move":          pair(sample{"mb_s": 300}, sample{"mb_s": 100}, pairsMin),
	})
	for _, name := range []string{readmePage, publishedChart} {
		expect(t, pages[name], true, "0.61×", "1.90×", "0.93×", "1.20×")
		expect(t, pages[name], false, "1.40×", "0.92×", "3.00×")
	}
	expect(t, pages[resultsPage], true, "0.61×", "1.40×", "0.92×", "3.00×")
	expect(t, pages[readmePage], true, "including 2 other confirmed losses")
}

func TestEachPageNamesALoadOnce(t *testing.T) {
	pages := pagesOf(t, map[string]*rowResult{"write-1k": pair(sample{"mb_s": 80, "cpu_s_gb": 3}, sample{"mb_s": 100, "cpu_s_gb": 10}, pairsMin)})
	for _, name := range []string{readmePage, resultsPage, publishedChart} {
		expect(t, pages[name], true, "0.80×", "0.30×")
		if count := strings.Count(pages[name], "Produce 1 KiB records to 6 partitions"); count != 1 {
			t.Errorf("%s names the load %d times", name, count)
		}
	}
}

// The longest table results if drave loses each confirmed comparison of the published rows.
func TestTheReadmeStaysWithin120LinesAndShowsEveryKindOfLoss(t *testing.T) {
	r, err := loadResults("../../" + publishedResults)
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range rows {
		for _, m := range row.metrics {
			if r.Rows[row.name] == nil || m.better == neither {
				continue
			}
			for system, samples := range r.Rows[row.name].Samples {
				for _, it := range samples {
					if _, ok := it[m.key]; ok {
						it[m.key] = map[bool]float64{true: 1, false: 2}[(system == drave) == (m.better == higher)]
					}
				}
			}
		}
	}
	pages, err := r.pages("../..")
	if err != nil {
		t.Fatal(err)
	}
	readme := pages["../../"+readmePage]
	if lines, losses := strings.Count(readme, "\n"), strings.Count(readme, "| Kafka |")-1; lines > 120 || losses != readmeComparisonsMax {
		t.Errorf("the README has %d lines and %d losses:\n%s", lines, losses, readme)
	}
	expect(t, readme, true, "Move a replica", "Compact 300 MB")
}

func TestAFigureOfZeroHasAVerdictButNoRatio(t *testing.T) {
	for _, theirs := range []float64{0, 0.0001} {
		pages := pagesOf(t, map[string]*rowResult{
			"replay": pair(sample{"again_read_per_byte": 1, "all_read_per_byte": 2}, sample{"again_read_per_byte": theirs, "all_read_per_byte": 1}, pairsMin)})
		expect(t, pages[resultsPage], true, "| Second consumer, device bytes read per byte | 1.00 | 0 | **loss** |")
		expect(t, pages[readmePage], true, "| Six consumers in turn")
		for _, text := range pages {
			expect(t, text, false, "∞", "Inf", "NaN", "10,000×")
		}
	}
}

func TestTheEndToEndRateIsTheHighestThatDoesNotSaturate(t *testing.T) {
	for name, it := range map[string]struct {
		probe  func(perSecond, number int) sample
		wanted int
	}{
		"CPU time":       {func(r, _ int) sample { return sample{"machine_cpu": float64(r) / 20, "of_offered_rate": 100} }, 1000},
		"falling behind": {func(r, _ int) sample { return sample{"of_offered_rate": min(100, 4e5/float64(r))} }, 4000},
		"one disturbance": {func(r, n int) sample {
			return sample{"machine_cpu": max(float64(r)/20, 100-100*float64(n)), "of_offered_rate": 100}
		}, 1000},
		"always overloaded": {func(int, int) sample { return sample{"machine_cpu": 100, "of_offered_rate": 100} }, endToEndRateMin},
	} {
		number := -1
		got, err := highestUnsaturatedRate(func(perSecond int) (sample, error) { number++; return it.probe(perSecond, number), nil })
		if got != it.wanted || err != nil {
			t.Error(name, got, err)
		}
	}
}

func TestALoadFailsWithoutRetentionOrPacking(t *testing.T) {
	before, required := sample{"deleted_mb": 5, "packed_mb": 5}, []metric{deleted, packed}
	if work, err := workBetween(before, sample{"deleted_mb": 6, "packed_mb": 8}, required); err != nil || work["packed_mb"] != 3 {
		t.Error(work, err)
	}
	for _, after := range []sample{{"deleted_mb": 5, "packed_mb": 8}, {"deleted_mb": 6, "packed_mb": 5}} {
		if _, err := workBetween(before, after, required); err == nil {
			t.Error(after)
		}
	}
}

func TestKcatMustPrintEachRecordOnceAndInOrder(t *testing.T) {
	for output, isValid := range map[string]bool{"0 0\n1 0\n0 1\n": true, "0 0\n0 1\n": false, "0 0\n0 0\n1 0\n": false, "0 0\n0 2\n1 0\n": false} {
		if err := checkOffsets([]byte(output), 3); (err == nil) != isValid {
			t.Errorf("%q: %v", output, err)
		}
	}
}

func TestAPartialRunReplacesOnlyItsOwnRows(t *testing.T) {
	dir, empty := t.TempDir(), []byte(beginMarker+endMarker)
	if err := errors.Join(replaceFile(dir+"/README.md", empty), replaceFile(dir+"/docs/PERFORMANCE.md", empty), replaceFile(filepath.Join(dir, methodPage), empty)); err != nil {
		t.Fatal(err)
	}
	for i, names := range [][]string{{"tls", "replay"}, {"tls"}, {"tls"}} {
		r, id := newResults(), string(rune('a'+i))
		r.Runs[id] = &run{Versions: map[string]string{drave: "commit " + id}, Machine: "machine " + id}
		for _, name := range names {
			r.Rows[name] = &rowResult{Run: id, WarmUp: &warmUp{IsSteady: true}, Samples: map[string][]sample{drave: {{"mb_s": float64(i + 1)}}, kafka: {{"mb_s": 1}}}}
		}
		if err := r.publish(dir); err != nil {
			t.Fatal(err)
		}
	}
	page, _ := os.ReadFile(dir + "/docs/PERFORMANCE.md")
	rest, found := string(page), false
	for _, part := range []string{"Run 2", "commit c", "machine c", "| Produce, MB/s | 3.00 | 1.00 | 3.00×, unconfirmed |",
		"Run 1", "commit a", "machine a", "| Cold, MB/s | 1.00 | 1.00 | 1.00×, unconfirmed |"} {
		if _, rest, found = strings.Cut(rest, part); !found || strings.Contains(rest, "commit b") {
			t.Fatalf("%q is missing, or a replaced run is listed:\n%s", part, page)
		}
	}
}

func TestTheReadmeNamesTheRunOfEachLineIfTheRunsDiffer(t *testing.T) {
	r := newResults()
	for id, name := range map[string]string{"7": "write-1k", "8": "replay"} {
		r.Runs[id] = &run{Versions: map[string]string{drave: "drave " + id + " (commit c)"}}
		r.Rows[name] = pair(sample{"mb_s": 2}, sample{"mb_s": 1}, pairsMin)
		r.Rows[name].Run = id
	}
	expect(t, r.readme(), true, "| Better | Run |", "| drave | 1 (drave 7) |\n| Replay", "| drave | 2 (drave 8) |")
	expect(t, r.readme(), false, "This table measured")
}

func TestAStallShowsInTheTailAndInItsSecond(t *testing.T) {
	output := strings.Repeat("0 1000000 2000000\n", 1997) + strings.Repeat("5000000 70000000 90000000\n", 3)
	d, err := readDelays(bufio.NewScanner(strings.NewReader(output)), 2000)
	if all := d.between(0, 2000); err != nil || all["p99_ms"] != 2 || all["p999_ms"] != 90 || all["produce_p999_ms"] != 70 {
		t.Error(all, err)
	}
	line := timeline{d.between(0, 1000), d.between(1000, 2000)}
	line[1]["second"] = 1
	if text := line.slowest(1).csv(); !strings.Contains(text, "\n1,90,70,5,") {
		t.Error(text)
	}
	if _, err := readDelays(bufio.NewScanner(strings.NewReader(output)), 2001); err == nil {
		t.Error("a missing record is not an error")
	}
}

func TestThePublishedPagesMatchThePublishedResults(t *testing.T) {
	r, err := loadResults("../../" + publishedResults)
	if err != nil {
		t.Fatal(err)
	}
	pages, err := r.pages("../..")
	if err != nil {
		t.Fatal(err)
	}
	saved := t.TempDir() + "/results.json"
	if err := r.save(saved); err != nil {
		t.Fatal(err)
	}
	text, _ := os.ReadFile(saved)
	pages["../../"+publishedResults] = string(text)
	for path, wanted := range pages {
		if text, _ := os.ReadFile(path); string(text) != wanted {
			t.Errorf("%s is outdated: run benches/compare/run --render --publish", path)
		}
	}
}
