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
	pages := map[string]string{filepath.Join(repository, publishedChart): chart(mainOf(r.comparisons()))}
	figures, loads := r.figuresAndLoads()
	for name, generated := range map[string]string{"README.md": r.readme(), "docs/PERFORMANCE.md": figures, methodPage: loads} {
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
	row, run, label, ours, theirs string
	// The label in the chart and in the README, if this is a main comparison.
	mainLabel string
	metric    metric
	ratios    summary
	verdict   verdict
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
				c := comparison{row: row.name, run: r.runNumber(result.Run), ours: result.value(drave, m), theirs: result.value(other, m), metric: m}
				suffix, isKafka := map[string]string{kafka: "", kafkaFsync: ", Kafka with fsync"}[other]
				if !isKafka || c.ours == "" || c.theirs == "" {
					continue
				}
				if c.label = m.label + suffix; m.chartedAs != "" && (other == kafka || i == 0) {
					c.mainLabel = m.chartedAs + suffix
				}
				c.ratios, c.verdict = compare(m, result.Samples[drave], result.Samples[other])
				all = append(all, c)
			}
		}
	}
	return all
}

// mainOf returns the main comparisons, with labels that name their loads.
func mainOf(all []comparison) (main []comparison) {
	for _, c := range all {
		if c.label = c.mainLabel; c.label != "" {
			main = append(main, c)
		}
	}
	return main
}

var comparisonHeader = []string{"Three brokers on one machine, `acks=all`", "drave", "Kafka", "drave / Kafka (95% interval)", "Better", "Run"}

func (c comparison) cells() []string {
	return []string{c.label, c.ours, c.theirs, ratios(c.ratios), c.verdict.describe(kafka), c.run}
}

func score(comparisons []comparison) string {
	counts := map[verdict]int{}
	for _, c := range comparisons {
		counts[c.verdict]++
	}
	return fmt.Sprintf("drave wins %d, ties %d and loses %d", counts[win], counts[tie], counts[loss])
}

// readme shows the headline metrics and drave's largest loss in a main metric, and counts the verdicts.
func (r *results) readme() string {
	all := r.comparisons()
	main, worst := mainOf(all), -1
	for i, c := range main {
		if c.verdict == loss && (worst < 0 || c.advantage(c.ratios.median) < main[worst].advantage(main[worst].ratios.median)) {
			worst = i
		}
	}
	lines := [][]string{comparisonHeader}
	for i, c := range main {
		if c.metric.isHeadline || i == worst {
			lines = append(lines, c.cells())
		}
	}
	text := fmt.Sprintf("Of the %d main comparisons, %s. Of [all %d](docs/PERFORMANCE.md), %s. "+
		"The rest had too few pairs or a saturated machine. [Each run](docs/PERFORMANCE.md#runs) names its versions and its machine.", len(main), score(main), len(all), score(all))
	return table(lines) + paragraph(text)
}

// figuresAndLoads returns all comparisons with Kafka and their runs, and a description of their loads.
func (r *results) figuresAndLoads() (string, string) {
	all, lines, loads := r.comparisons(), [][]string{comparisonHeader}, ""
	for _, row := range rows {
		ofRow := slices.DeleteFunc(slices.Clone(all), func(c comparison) bool { return c.row != row.name })
		if len(ofRow) == 0 {
			continue
		}
		lines = append(lines, append([]string{"**" + row.title + "**"}, make([]string, len(comparisonHeader)-1)...))
		for _, c := range ofRow {
			lines = append(lines, c.cells())
		}
		item := paragraph(fmt.Sprintf("- **%s** (`%s`). %s%s", row.title, row.name, row.method, r.Rows[row.name].failures()))
		loads += strings.ReplaceAll(strings.TrimSpace(item), "\n", "\n  ") + "\n"
	}
	return "![The main ratios of the table below](" + filepath.Base(publishedChart) + ")\n\n" + table(lines) +
		"### Runs\n\n" + r.environment(), loads + "\n"
}
