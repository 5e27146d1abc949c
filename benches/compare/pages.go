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
	// The README must stay within 120 lines. This is enough for a loss of every kind.
	readmeComparisonsMax = 14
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
	for name, generated := range map[string]string{readmePage: r.readme(), resultsPage: r.figures(), methodPage: r.loads()} {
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
	// run is the start time of the run.
	row, run, load, label, ours, theirs string
	kind                                kind
	metric                              metric
	ratios                              summary
	verdict                             verdict
	// Is shown in the chart of docs/PERFORMANCE.md, and in the README.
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
				c := comparison{row: row.name, run: result.Run, load: result.load(row), kind: kind{row.activity, m.quantity()},
					ours: result.value(drave, m), theirs: result.value(other, m), metric: m}
				suffix := map[string]string{kafkaFsync: ", Kafka with fsync"}[other]
				if !isKafka(other) || c.ours == "" || c.theirs == "" {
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

// withLosses returns the largest confirmed loss of each kind, and as many of the chosen comparisons
// as fit into the limit.
func withLosses(all []comparison, isChosen func(comparison) bool, limit int) (shown, others []comparison) {
	largest := map[kind]int{}
	for i, c := range all {
		if known, ok := largest[c.kind]; c.verdict == loss && (!ok || c.isLargerLoss(all[known])) {
			largest[c.kind] = i
		}
	}
	free := limit - len(largest)
	for i, c := range all {
		switch {
		case c.verdict == loss && largest[c.kind] == i:
			shown = append(shown, c)
		case isChosen(c) && free > 0:
			shown, free = append(shown, c), free-1
		default:
			others = append(others, c)
		}
	}
	return shown, others
}

func featuredOf(all []comparison) []comparison {
	shown, _ := withLosses(all, func(c comparison) bool { return c.isFeatured }, len(all))
	return shown
}

// startsLoad reports whether a comparison is the first of its load.
func startsLoad(comparisons []comparison, i int) bool {
	return i == 0 || comparisons[i-1].row != comparisons[i].row
}

// outcome returns the ratio, and the verdict unless drave wins.
func (c comparison) outcome() string {
	factor := ratios(c.ratios)
	remark := map[verdict]string{unmeasured: notMeasured, saturated: "not compared", tooFewPairs: "unconfirmed", tie: "tie", win: "win", loss: "loss"}[c.verdict]
	switch {
	case factor == "":
		return remark
	case c.verdict == win:
		return factor
	}
	return factor + ", " + remark
}

// readme shows the confirmed headline comparisons and the largest confirmed loss of each kind. It
// counts the other confirmed losses, and names the measured version of drave.
func (r *results) readme() string {
	shown, others := withLosses(r.comparisons(), func(c comparison) bool { return c.isHeadline && c.verdict >= tie }, readmeComparisonsMax)
	lines := [][]string{{"Load", "Figure", "drave", "Kafka", "drave / Kafka (95% interval)", "Better"}}
	hasSeveralRuns := slices.ContainsFunc(shown, func(c comparison) bool { return c.run != shown[0].run })
	if hasSeveralRuns {
		lines[0] = append(lines[0], "Run")
	}
	for i, c := range shown {
		cells := []string{"", c.label, c.ours, c.theirs, ratios(c.ratios), c.verdict.describe(kafka)}
		if startsLoad(shown, i) {
			cells[0] = c.load
		}
		if hasSeveralRuns {
			version, _, _ := strings.Cut(r.Runs[c.run].Versions[drave], " (")
			cells = append(cells, fmt.Sprintf("%s (%s)", r.runNumber(c.run), version))
		}
		lines = append(lines, cells)
	}
	text := "[Performance](docs/PERFORMANCE.md) has all results"
	switch losses := len(slices.DeleteFunc(others, func(c comparison) bool { return c.verdict != loss })); {
	case losses == 1:
		text += ", including another confirmed loss"
	case losses > 1:
		text += fmt.Sprintf(", including %d other confirmed losses", losses)
	}
	if shown != nil && !hasSeveralRuns {
		text += ". This table measured " + r.Runs[shown[0].run].Versions[drave]
	}
	return table(lines) + paragraph(text+".")
}

// figures returns the chart, and a section for each run, beginning with the latest.
func (r *results) figures() string {
	text, all := "![The main results, and the largest confirmed loss of each kind]("+filepath.Base(publishedChart)+")\n\n", r.comparisons()
	for _, started := range slices.Backward(r.startTimes()) {
		ofRun := slices.DeleteFunc(slices.Clone(all), func(c comparison) bool { return c.run != started })
		lines := [][]string{{"Figure", "drave", "Kafka", "Ratio"}}
		for i, c := range ofRun {
			if startsLoad(ofRun, i) {
				// Markdown fills a short line with empty cells.
				lines = append(lines, []string{fmt.Sprintf("**%s** (`%s`)", c.load, c.row)})
			}
			outcome := c.outcome()
			if c.verdict == loss {
				outcome = "**" + outcome + "**"
			}
			lines = append(lines, []string{c.label, c.ours, c.theirs, outcome})
		}
		text += "### Run " + r.runNumber(started) + "\n\n" + r.Runs[started].describe() + table(lines)
	}
	return text
}

// describe lists the versions, the machine and the command of a run.
func (r *run) describe() string {
	text := item(fmt.Sprintf("%s and %s, with %s", r.Versions[drave], r.Versions[kafka], r.Versions["client"])) + item(r.Machine) + item(r.Disk)
	if r.WarmUp != nil {
		text += item("Kafka's warm-up: " + r.WarmUp.describe())
	}
	return text + "- `" + r.Command + "`\n\n"
}

// item wraps an item of a list at 100 columns.
func item(text string) string {
	return "- " + strings.Join(wrap(text, 98), "\n  ") + "\n"
}

// loads describes each load that has a comparison with Kafka.
func (r *results) loads() (text string) {
	all := r.comparisons()
	for _, row := range rows {
		if slices.ContainsFunc(all, func(c comparison) bool { return c.row == row.name }) {
			text += item(fmt.Sprintf("**%s** (`%s`). %s%s", row.title, row.name, row.method, r.Rows[row.name].failures()))
		}
	}
	return text + "\n"
}
