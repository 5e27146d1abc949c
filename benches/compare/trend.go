// Decides whether a series of costs has a trend.
//
// The series consists of passes of passRounds rounds. Each pass starts with new topics and clients,
// so its rounds can differ systematically. A round is therefore compared only with the round at the
// same position in an earlier pass.

package main

const (
	passRounds = pairsMin
	// A steady cost changes by at most this factor in the median,
	medianChangeMax = 1.05
	// and its 95% interval excludes this factor. Noise can thus delay the verdict, but not cause it.
	intervalChangeMax = 1.2
	// A cost has fallen if its 95% interval excludes 1, and its median is below this factor,
	confirmedFall = 0.9
	// or if the median of its latest rounds is below this one. The JIT compiler works in steps.
	suddenFall, suddenRounds = 0.75, 5
)

// lastThird returns the whole passes in the last third of the costs.
func lastThird(costs []float64) []float64 {
	passes := len(costs) / passRounds / 3
	return costs[len(costs)-passes*passRounds:]
}

// changes divides the later costs by the earlier ones. It aligns their ends, and ignores the
// beginning of the longer series.
func changes(earlier, later []float64) (ratios []float64) {
	for back := min(len(earlier), len(later)); back > 0; back-- {
		ratios = append(ratios, later[len(later)-back]/earlier[len(earlier)-back])
	}
	return ratios
}

// isSteady reports whether the last third of the costs is shown to equal the third before it. The
// thirds grow with the series, so that a slow decline does not pass for a plateau.
func isSteady(costs []float64) bool {
	later := lastThird(costs)
	if len(later) == 0 {
		return false
	}
	earlier := costs[:len(costs)-len(later)]
	change := summarize(changes(earlier, later))
	return isWithin(change.median, medianChangeMax) &&
		isWithin(change.low, intervalChangeMax) &&
		isWithin(change.high, intervalChangeMax) &&
		!hasFallen(earlier, later)
}

func isWithin(ratio, factor float64) bool { return 1/factor <= ratio && ratio <= factor }

// hasFallen reports whether the later costs are shown to be lower than the earlier ones.
func hasFallen(earlier, later []float64) bool {
	ratios := changes(earlier, later)
	if len(ratios) < suddenRounds {
		return false
	}
	if median(ratios[len(ratios)-suddenRounds:]) < suddenFall {
		return true
	}
	change := summarize(ratios)
	return intervalRank(change.count) > 0 && change.high < 1 && change.median < confirmedFall
}
