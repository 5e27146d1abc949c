// Turns results into the generated parts of docs/PERFORMANCE.md and README.md.

package main

import (
	"fmt"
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
)

// pages returns the text of each published file with its generated part replaced.
func (r *results) pages(repository string) (map[string]string, error) {
	pages := map[string]string{filepath.Join(repository, publishedChart): chart(r.comparisons())}
	for name, generated := range map[string]string{"README.md": r.readme(), "docs/PERFORMANCE.md": r.page()} {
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
	row, label, ours, theirs string
	metric                   metric
	ratios                   summary
	verdict                  verdict
}

// advantage turns a ratio into the factor by which drave is better.
func (c comparison) advantage(ratio float64) float64 {
	if c.metric.better == lower {
		return 1 / ratio
	}
	return ratio
}

// comparisons returns every published metric of the selected rows, whatever its verdict.
func (r *results) comparisons() (all []comparison) {
	for _, row := range rows {
		result := r.Rows[row.name]
		for i, m := range row.metrics {
			if result == nil || m.publishedAs == "" {
				continue
			}
			for _, other := range result.others() {
				label := m.publishedAs
				if other == kafkaFsync && i == 0 {
					label += ", Kafka with fsync"
				} else if other != kafka {
					continue
				}
				s, v := compare(m, result.Samples[drave], result.Samples[other])
				all = append(all, comparison{row.name, label, result.value(drave, m), result.value(other, m), m, s, v})
			}
		}
	}
	return all
}

func comparisonTable(comparisons []comparison) string {
	lines := [][]string{{"Three brokers on one machine, `acks=all`", "drave", "Kafka", "drave / Kafka (95% interval)", "Better"}}
	for _, c := range comparisons {
		lines = append(lines, []string{c.label, c.ours, c.theirs, ratios(c.ratios), c.verdict.describe(kafka)})
	}
	return table(lines)
}

// readme shows the headline metrics and drave's largest loss, and counts all verdicts.
func (r *results) readme() string {
	all, counts, worst := r.comparisons(), map[verdict]int{}, -1
	for i, c := range all {
		counts[c.verdict]++
		if c.verdict == loss && (worst < 0 || c.advantage(c.ratios.median) < all[worst].advantage(all[worst].ratios.median)) {
			worst = i
		}
	}
	var shown []comparison
	for i, c := range all {
		if c.metric.isHeadline || i == worst {
			shown = append(shown, c)
		}
	}
	return comparisonTable(shown) + paragraph(fmt.Sprintf(
		"Of [all %d comparisons](docs/PERFORMANCE.md), drave wins %d, ties %d and loses %d. Any others have no verdict. "+
			"All are from one run of %s and %s, on %s.",
		len(all), counts[win], counts[tie], counts[loss], r.Versions[drave], r.Versions[kafka], r.Machine))
}

// page shows the comparisons with Kafka, and describes their loads.
func (r *results) page() string {
	all := r.comparisons()
	text := "![The ratios of the table below](" + filepath.Base(publishedChart) + ")\n\n" + comparisonTable(all) + r.environment() + "### Loads\n\n"
	for _, row := range rows {
		if slices.ContainsFunc(all, func(c comparison) bool { return c.row == row.name }) {
			item := paragraph(fmt.Sprintf("- **%s** (`%s`). %s%s", row.title, row.name, row.method, r.Rows[row.name].failures()))
			text += strings.ReplaceAll(strings.TrimSpace(item), "\n", "\n  ") + "\n"
		}
	}
	return text + "\n"
}
