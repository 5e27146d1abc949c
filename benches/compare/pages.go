// Turns results into the generated parts of docs/PERFORMANCE.md, README.md and this folder's README.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const (
	beginMarker      = "<!-- results: written by `make bench` -->\n"
	endMarker        = "<!-- end of results -->\n"
	publishedResults = "docs/performance.json"
	publishedChart   = "docs/performance.svg"
	readmePage       = "README.md"
	resultsPage      = "docs/PERFORMANCE.md"
	methodPage       = "benches/compare/README.md"
)

// publish merges the results into the published results, and rewrites the pages.
func (r *results) publish(repository string) error {
	path := filepath.Join(repository, publishedResults)
	published, err := loadResults(path)
	if errors.Is(err, errOtherMethod) || errors.Is(err, fs.ErrNotExist) {
		published = newResults()
	} else if err != nil {
		return err
	}
	published.merge(r)
	pages, err := published.pages(repository)
	for path, text := range pages {
		err = errors.Join(err, replaceFile(path, []byte(text)))
	}
	return errors.Join(err, published.save(path))
}

// pages returns the text of each published file with its generated part replaced.
func (r *results) pages(repository string) (map[string]string, error) {
	pages := map[string]string{filepath.Join(repository, publishedChart): chart(featuredOf(r.comparisons()))}
	figures, loads := r.figuresAndLoads()
	for name, generated := range map[string]string{readmePage: r.readme(), resultsPage: figures, methodPage: loads} {
		path := filepath.Join(repository, name)
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		head, rest, _ := strings.Cut(string(text), beginMarker)
		_, tail, found := strings.Cut(rest, endMarker)
		if !found {
			return nil, fmt.Errorf("%s lacks the lines %q and %q", path, beginMarker, endMarker)
		}
		pages[path] = head + beginMarker + "\n" + generated + endMarker + tail
	}
	return pages, nil
}

// A comparison is one published figure of drave and of Kafka.
type comparison struct {
	row, run, load, label, ours, theirs string
	kind                                kind
	metric                              metric
	ratios                              summary
	verdict                             verdict
	// Is shown in the first table of docs/PERFORMANCE.md, and in the README.
	isFeatured, isHeadline bool
}

// A kind groups comparisons that tell a reader the same, such as the CPU time of all replays.
type kind struct {
	activity activity
	quantity string
}

// quantity classifies a metric by its key. A metric that fits no class is a class of its own.
func (m metric) quantity() string {
	for _, class := range [][]string{{"CPU time", "cpu_", "cores"}, {"device reads", "read_per_byte"}, {"latency", "_ms"},
		{"throughput", "mb_s", "records_s", "transactions_s"}} {
		if slices.ContainsFunc(class[1:], func(part string) bool { return strings.Contains(m.key, part) }) {
			return class[0]
		}
	}
	return m.key
}

// advantage turns a ratio into the factor by which drave is better.
func (c comparison) advantage(ratio float64) float64 {
	if c.metric.better == lower {
		return 1 / ratio
	}
	return ratio
}

// comparisons returns every figure that has a better direction and applies to both systems.
func (r *results) comparisons() (all []comparison) {
	for _, row := range rows {
		result := r.Rows[row.name]
		for i, m := range row.metrics {
			if result == nil || m.better == neither {
				continue
			}
			for _, other := range result.others() {
				c := comparison{row: row.name, run: r.runNumber(result.Run), load: result.load(row), kind: kind{row.activity, m.quantity()},
					ours: result.value(drave, m), theirs: result.value(other, m), metric: m}
				suffix, isKafka := map[string]string{kafka: "", kafkaFsync: ", Kafka with fsync"}[other]
				if !isKafka || c.ours == "" || c.theirs == "" {
					continue
				}
				// Kafka with fsync is featured only in the first metric of a row.
				c.label, c.isFeatured = m.label+suffix, m.isFeatured && (other == kafka || i == 0)
				c.isHeadline = c.isFeatured && m.isHeadline
				c.ratios, c.verdict = compare(m, result.Samples[drave], result.Samples[other])
				all = append(all, c)
			}
		}
	}
	return all
}

// load returns the title of a row, with the rate if the run has chosen one.
func (r *rowResult) load(row row) string {
	if rates := column(r.Samples[drave], offeredRate.key); rates != nil {
		return fmt.Sprintf("%s, %s records/s", row.title, number(median(rates)))
	}
	return row.title
}

// isLargerLoss compares the factors of two losses. A loss without a factor is the smallest.
func (c comparison) isLargerLoss(than comparison) bool {
	return c.ratios.hasFactor() && (!than.ratios.hasFactor() || c.advantage(c.ratios.median) < than.advantage(than.ratios.median))
}

// withLosses returns the chosen comparisons, and the largest confirmed loss of each kind.
func withLosses(all []comparison, isChosen func(comparison) bool) (shown, others []comparison) {
	largest := map[kind]int{}
	for i, c := range all {
		if known, ok := largest[c.kind]; c.verdict == loss && (!ok || c.isLargerLoss(all[known])) {
			largest[c.kind] = i
		}
	}
	for i, c := range all {
		if isChosen(c) || c.verdict == loss && largest[c.kind] == i {
			shown = append(shown, c)
		} else {
			others = append(others, c)
		}
	}
	return shown, others
}

func featuredOf(all []comparison) []comparison {
	shown, _ := withLosses(all, func(c comparison) bool { return c.isFeatured })
	return shown
}

var comparisonHeader = []string{"Figure", "drave", "Kafka", "drave / Kafka (95% interval)", "Better", "Run"}

func (c comparison) cells() []string {
	return []string{c.label, c.ours, c.theirs, ratios(c.ratios), c.verdict.describe(kafka), c.run}
}

// tableWithLoads names the load in each line, so that a line can be quoted alone.
func tableWithLoads(comparisons []comparison) string {
	lines := [][]string{append([]string{"Load"}, comparisonHeader...)}
	for _, c := range comparisons {
		lines = append(lines, append([]string{c.load}, c.cells()...))
	}
	return table(lines)
}

// readme shows the confirmed headline comparisons and the largest confirmed loss of each kind. It
// names every other load with a confirmed loss, and the version of drave in each run.
func (r *results) readme() string {
	shown, others := withLosses(r.comparisons(), func(c comparison) bool { return c.isHeadline && c.verdict >= tie })
	var losing, runs []string
	for _, c := range others {
		if c.verdict == loss {
			losing = append(losing, "`"+c.row+"`")
		}
	}
	text := "[Performance](docs/PERFORMANCE.md) has all results."
	if losing != nil {
		text = "[Performance](docs/PERFORMANCE.md#all-results) has the other confirmed losses, in the loads " + strings.Join(slices.Compact(losing), ", ") + "."
	}
	for _, started := range r.startTimes() {
		runs = append(runs, fmt.Sprintf("Run %s measured %s.", r.runNumber(started), r.Runs[started].Versions[drave]))
	}
	return tableWithLoads(shown) + paragraph(text+" "+strings.Join(runs, " "))
}

// figuresAndLoads returns the featured comparisons with Kafka, then all of them and their runs. It
// also returns a description of their loads.
func (r *results) figuresAndLoads() (string, string) {
	all, lines, loads := r.comparisons(), [][]string{comparisonHeader}, ""
	for _, row := range rows {
		ofRow := slices.DeleteFunc(slices.Clone(all), func(c comparison) bool { return c.row != row.name })
		if len(ofRow) == 0 {
			continue
		}
		lines = append(lines, append([]string{fmt.Sprintf("**%s** (`%s`)", ofRow[0].load, row.name)}, make([]string, len(comparisonHeader)-1)...))
		for _, c := range ofRow {
			lines = append(lines, c.cells())
		}
		item := paragraph(fmt.Sprintf("- **%s** (`%s`). %s%s", row.title, row.name, row.method, r.Rows[row.name].failures()))
		loads += strings.ReplaceAll(strings.TrimSpace(item), "\n", "\n  ") + "\n"
	}
	return tableWithLoads(featuredOf(all)) + "![The confirmed ratios of the table above](" + filepath.Base(publishedChart) + ")\n\n" +
		"## All results\n\n" + table(lines) + "## Runs\n\n" + r.environment(), loads + "\n"
}
