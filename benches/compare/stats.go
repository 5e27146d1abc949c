// Paired statistics and verdicts.

package main

import (
	"math"
	"slices"
)

// With 15 pairs, three outliers on each side do not widen the interval.
const pairsMin = 15

// percentile returns the nearest-rank percentile of sorted values.
func percentile(sorted []float64, percent float64) float64 {
	return sorted[max(0, (len(sorted)*int(math.Round(10*percent))+999)/1000-1)]
}

func median(values []float64) float64 { return summarize(values).median }

// A summary has the median of some values, and its 95% confidence interval if they have one.
type summary struct {
	count             int
	median, low, high float64
}

func summarize(values []float64) summary {
	sorted, n := slices.Sorted(slices.Values(values)), len(values)
	if n == 0 {
		return summary{}
	}
	s := summary{count: n, median: (sorted[(n-1)/2] + sorted[n/2]) / 2}
	if rank := intervalRank(n); rank > 0 {
		s.low, s.high = sorted[rank-1], sorted[n-rank]
	}
	return s
}

// hasFactor is false for ratios whose divisor or dividend is 0, or nearly so.
func (s summary) hasFactor() bool {
	return s.count > 0 && s.median >= 0.005 && max(s.median, s.high) < 1000
}

// intervalRank returns the largest k for which the k-th smallest and the k-th largest of n values
// enclose the true median with a probability of at least 95%, or 0 if there is none. Whatever their
// distribution, the number of independent values below the median is binomial with p = 1/2.
func intervalRank(n int) (k int) {
	for logExactly, atMost := -float64(n)*math.Ln2, 0.0; ; k++ {
		if atMost += math.Exp(logExactly); atMost > 0.025 {
			return k
		}
		logExactly += math.Log(float64(n-k) / float64(k+1))
	}
}

// column returns one figure of all rounds.
func column(samples []sample, key string) (values []float64) {
	for _, it := range samples {
		if value, ok := it[key]; ok {
			values = append(values, value)
		}
	}
	return values
}

// order returns the order of the systems in a round. Any two swap places from round to round.
func order(systems, round int) []int {
	indexes := make([]int, systems)
	for i := range indexes {
		indexes[i] = i
	}
	if round%2 != 0 {
		slices.Reverse(indexes)
	}
	return indexes
}

// isSaturated reports whether the median round used 90% of the machine's CPU time, or fell behind.
func isSaturated(samples []sample) bool {
	offered := summarize(column(samples, "of_offered_rate"))
	return median(column(samples, "machine_cpu")) >= 90 || offered.count > 0 && offered.median < 90
}

type verdict int

const (
	unmeasured verdict = iota
	saturated
	tooFewPairs
	tie
	win
	loss
)

// compare returns the ratios of drave's rounds to the same rounds of another system.
func compare(m metric, ours, theirs []sample) (summary, verdict) {
	a, b := column(ours, m.key), column(theirs, m.key)
	if len(a) == 0 || len(a) != len(b) {
		return summary{}, unmeasured
	}
	if m.isLatency && (isSaturated(ours) || isSaturated(theirs)) {
		return summary{}, saturated
	}
	ratios := make([]float64, len(a))
	for i := range ratios {
		if ratios[i] = 1; a[i] != b[i] {
			ratios[i] = a[i] / b[i]
		}
	}
	s := summarize(ratios)
	switch {
	case s.count < pairsMin:
		return s, tooFewPairs
	case s.low <= 1 && 1 <= s.high:
		return s, tie
	case (s.low > 1) == (m.better == higher):
		return s, win
	default:
		return s, loss
	}
}
