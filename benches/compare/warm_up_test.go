package main

import (
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// A simulatedKafka has rounds of 1 s, whose cost depends on the time for which it has run.
type simulatedKafka struct {
	cost func(second int) float64
	// The standard deviation of the logarithm of a cost. Real rows have 0.1 to 0.4.
	noise  float64
	random *rand.Rand
	second int
	// The second at which the last pass with drave began.
	measuredAt int
}

func (k *simulatedKafka) runPass(systems []string, rounds int) *pass {
	p := newPass()
	if slices.Contains(systems, drave) {
		k.measuredAt = k.second
	}
	for range rounds {
		p.costs[kafka] = append(p.costs[kafka], k.cost(k.second)*math.Exp(k.noise*k.random.NormFloat64()))
		k.second++
	}
	p.duration = time.Duration(rounds) * time.Second
	return p
}

var defaultWarmUp = options{pairs: pairsMin, warmUpMin: warmUpDefault, warmUpMax: 15 * time.Minute}

const simulatedRuns = 100

// steadyTimes simulates many rows, and returns when the steady ones were measured.
func steadyTimes(noise float64, cost func(second int) float64) (seconds []int) {
	for seed := range uint64(simulatedRuns) {
		k := simulatedKafka{cost: cost, noise: noise, random: rand.New(rand.NewPCG(seed, 0))}
		if defaultWarmUp.measureWarm([]string{drave, kafka}, k.runPass).isWarm() {
			seconds = append(seconds, k.measuredAt)
		}
	}
	return seconds
}

func stepAt(at int) func(int) float64 {
	return func(second int) float64 {
		if second < at {
			return 10
		}
		return 6
	}
}

func TestAConstantCostBecomesSteadyDespiteNoise(t *testing.T) {
	for _, noise := range []float64{0, 0.1, 0.2, 0.4} {
		if steady := len(steadyTimes(noise, stepAt(0))); steady < simulatedRuns*95/100 {
			t.Errorf("noise %v: only %d runs are steady", noise, steady)
		}
	}
}

func TestAStepIsFollowedByANewPlateauBeforeKafkaIsMeasured(t *testing.T) {
	// The later steps fall into the last unmeasured rounds, and into the measured ones.
	for _, at := range []int{120, 127, 146, 150, 160} {
		seconds := steadyTimes(0.1, stepAt(at))
		if len(seconds) < simulatedRuns*95/100 {
			t.Errorf("step at %d s: only %d runs are steady", at, len(seconds))
		}
		early := slices.DeleteFunc(seconds, func(it int) bool { return it < at+2*passRounds })
		if len(early) < simulatedRuns*99/100 {
			t.Errorf("step at %d s: only %d runs have waited for it", at, len(early))
		}
	}
}

func TestADeclineIsFollowedByAPlateauBeforeKafkaIsMeasured(t *testing.T) {
	// 222 after 50 s, 134 after 100 s, and 90 from 125 s on.
	decline := func(second int) float64 { return max(90, 310-1.76*float64(second)) }
	seconds := steadyTimes(0.2, decline)
	if len(seconds) < simulatedRuns*95/100 || slices.Min(seconds) < 180 {
		t.Error(seconds)
	}
}

func TestACostThatKeepsChangingIsNeverSteady(t *testing.T) {
	for _, exponent := range []float64{-0.5, 0.5} {
		cost := func(second int) float64 { return math.Pow(float64(second+1), exponent) }
		if seconds := steadyTimes(0.15, cost); len(seconds) > simulatedRuns/100 {
			t.Errorf("exponent %v: steady at %v", exponent, seconds)
		}
	}
}

func TestNoiseIsNoEvidenceOfASteadyCost(t *testing.T) {
	// The median change is 1, but half of the rounds have doubled or halved.
	last := []float64{2, 0.5, 2, 0.5, 2, 0.5, 2, 0.5, 1, 1, 1, 1, 1, 1, 1}
	if isSteady(slices.Concat(always(1), always(1), last)) {
		t.Error("an interval from 0.5 to 2 is steady")
	}
	if isSteady(slices.Concat(always(1), always(1))) {
		t.Error("two passes are steady")
	}
}

func TestAPatternThatRepeatsInEachPassIsNoTrend(t *testing.T) {
	falling := upTo(passRounds, 1)
	slices.Reverse(falling)
	if !isSteady(slices.Repeat(falling, 4)) {
		t.Fail()
	}
}

func TestKafkaWithFsyncMustBeSteadyToo(t *testing.T) {
	cost := 1.0
	result := defaultWarmUp.measureWarm([]string{drave, kafka, kafkaFsync}, func([]string, int) *pass {
		p := newPass()
		cost *= 1.1
		p.costs = map[string][]float64{kafka: always(1), kafkaFsync: always(cost)}
		p.duration = time.Minute
		return p
	})
	if result.isWarm() {
		t.Fail()
	}
}

func TestAFailureInTheWarmUpIsReportedAndTheOthersAreMeasured(t *testing.T) {
	var passes [][]string
	result := defaultWarmUp.measureWarm([]string{drave, kafka}, func(systems []string, _ int) *pass {
		passes = append(passes, slices.Clone(systems))
		p := newPass()
		if slices.Contains(systems, kafka) {
			p.errors[kafka] = "broker 1 has exited"
		}
		return p
	})
	if result.isWarm() || result.Errors[kafka] == "" || !slices.EqualFunc(passes, [][]string{{kafka}, {drave}}, slices.Equal) {
		t.Error(result, passes)
	}
}

func TestTheCostOfARoundIncludesEachPhase(t *testing.T) {
	for wanted, measured := range map[float64]sample{
		3: {"cpu_s_gb": 1, "again_cpu_s_gb": 2, "cpu_us_record": 9},
		4: {"cpu_ms_request": 4, "cores": 1},
	} {
		if cost, err := costOf(measured); cost != wanted {
			t.Error(measured, cost, err)
		}
	}
	if _, err := costOf(sample{"cores": 1}); err == nil {
		t.Error("a round without a cost is accepted")
	}
}

func TestARowIsPublishedOnlyIfKafkaWasSteady(t *testing.T) {
	b := bench{options: options{publish: true}, repository: t.TempDir(), results: newResults()}
	b.resultsPath = filepath.Join(b.repository, "bench.json")
	b.results.Runs[""] = &run{}
	for name, w := range map[string]*warmUp{"tls": {IsSteady: true}, "replay": {}, "move": nil} {
		b.results.Rows[name] = pair(sample{"mb_s": 2}, sample{"mb_s": 1}, pairsMin)
		b.results.Rows[name].WarmUp = w
	}
	b.results.Rows["instructions"] = &rowResult{Samples: map[string][]sample{drave: {{"instructions": 1}}}}
	var err error
	for _, name := range []string{readmePage, resultsPage, methodPage} {
		err = errors.Join(err, replaceFile(filepath.Join(b.repository, name), []byte(beginMarker+endMarker)))
	}
	if err = errors.Join(err, b.save()); err != nil {
		t.Fatal(err)
	}
	published, err := loadResults(filepath.Join(b.repository, publishedResults))
	if err != nil {
		t.Fatal(err)
	}
	if names := slices.Sorted(maps.Keys(published.Rows)); !slices.Equal(names, []string{"instructions", "tls"}) {
		t.Error(names)
	}
	page, _ := os.ReadFile(filepath.Join(b.repository, resultsPage))
	expect(t, string(page), false, "`replay`", "`move`")
	if err = b.checkWarm(); err == nil {
		t.Fatal("the missing rows are not reported")
	}
	expect(t, err.Error(), true, "Kafka was not steady: move, replay;")
	expect(t, b.results.targets(), true, "| met (Kafka was not steady) |")
}
