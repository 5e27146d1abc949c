// Formats results as the Markdown report that a run prints.

package main

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

const notMeasured = "not measured"

// number formats with three significant digits, and at most three decimals.
func number(value float64) string {
	size := math.Abs(value)
	switch {
	case size < 0.0005:
		return "0"
	case size < 999.5:
		return strconv.FormatFloat(value, 'f', min(3, max(0, 2-int(math.Floor(math.Log10(size*1.0005))))), 64)
	}
	digits := strconv.FormatFloat(value, 'f', 0, 64)
	for at := len(digits) - 3; at > strings.Count(digits, "-"); at -= 3 {
		digits = digits[:at] + "," + digits[at:]
	}
	return digits
}

func ratio(value float64) string {
	if value >= 10 {
		return number(value)
	}
	return fmt.Sprintf("%.2f", value)
}

func ratios(s summary) string {
	switch {
	case !s.hasFactor():
		return ""
	case intervalRank(s.count) == 0:
		return ratio(s.median) + "×"
	}
	return fmt.Sprintf("%s× (%s–%s)", ratio(s.median), ratio(s.low), ratio(s.high))
}

func (v verdict) describe(other string) string {
	return map[verdict]string{unmeasured: notMeasured, saturated: "saturated, not compared", tooFewPairs: "too few pairs",
		tie: "tie", win: systemNames[drave], loss: systemNames[other]}[v]
}

// value formats the median of a system.
func (r *rowResult) value(system string, m metric) string {
	values := column(r.Samples[system], m.key)
	switch {
	case len(values) == 0 && r.Samples[system] != nil:
		return ""
	case len(values) == 0:
		return notMeasured
	case m.isLatency && isSaturated(r.Samples[system]):
		return number(median(values)) + " (saturated)"
	}
	return number(median(values)) + r.source(system, m)
}

// source tells from the brokers' device reads whether memory or the disk served a replay.
func (r *rowResult) source(system string, m metric) string {
	reads := summarize(column(r.Samples[system], deviceReads.key))
	switch {
	case !m.namesSource || reads.count == 0:
		return ""
	case reads.median < 0.1:
		return " (from memory)"
	case reads.median < 0.9:
		return " (from memory and disk)"
	}
	return " (from disk)"
}

// others returns the systems that drave was to be compared with.
func (r *rowResult) others() []string {
	return slices.DeleteFunc([]string{before, kafka, kafkaFsync, kcat}, func(it string) bool { return r.Samples[it] == nil && r.Errors[it] == "" })
}

// table formats a Markdown table whose first line is the header.
func table(lines [][]string) string {
	var text strings.Builder
	for _, cells := range slices.Insert(lines, 1, slices.Repeat([]string{"---"}, len(lines[0]))) {
		text.WriteString("| " + strings.Join(cells, " | ") + " |\n")
	}
	return text.String() + "\n"
}

// paragraph wraps a text at 100 columns.
func paragraph(text string) string { return strings.Join(wrap(text, 100), "\n") + "\n\n" }

func wrap(text string, columns int) []string {
	lines := []string{""}
	for word := range strings.FieldsSeq(text) {
		if last := &lines[len(lines)-1]; *last == "" || len(*last)+len(word) < columns {
			*last = strings.TrimSpace(*last + " " + word)
		} else {
			lines = append(lines, word)
		}
	}
	return lines
}

// report returns all figures of a run, and the targets.
func (r *results) report() string {
	text := r.environment() + r.targets()
	for _, row := range rows {
		if result := r.Rows[row.name]; result != nil {
			text += result.section(row)
		}
	}
	return text
}

// environment has a table for each run.
func (r *results) environment() (text string) {
	for _, started := range r.startTimes() {
		run, lines := r.Runs[started], [][]string{{"Run " + r.runNumber(started), ""}}
		for _, system := range []string{drave, before, kafka} {
			if version := run.Versions[system]; version != "" {
				lines = append(lines, []string{systemNames[system], version})
			}
		}
		lines = append(lines, []string{"Client", run.Versions["client"]}, []string{"Machine", run.Machine}, []string{"Disk", run.Disk})
		if run.WarmUp != nil {
			lines = append(lines, []string{"Kafka's warm-up", run.WarmUp.describe()})
		}
		text += table(append(lines, []string{"Command", "`" + run.Command + "`"}))
	}
	return text
}

func (r *rowResult) section(row row) string {
	others, header := r.others(), []string{"Metric", "drave"}
	for _, other := range others {
		header = append(header, systemNames[other], "Ratio (95% interval): better")
	}
	lines := [][]string{header}
	for _, m := range row.metrics {
		cells := []string{m.label, r.value(drave, m)}
		for _, other := range others {
			s, v := compare(m, r.Samples[drave], r.Samples[other])
			comparison := ratios(s)
			switch {
			case m.better == neither:
				comparison = ""
			case v == saturated:
				comparison = "not compared"
			case v >= tie:
				comparison = strings.TrimPrefix(comparison+": "+v.describe(other), ": ")
			}
			cells = append(cells, r.value(other, m), comparison)
		}
		lines = append(lines, cells)
	}
	text := "### " + row.title + "\n\n" + paragraph(fmt.Sprintf("%s Row `%s`; rounds: %d.", row.method, row.name, len(r.Samples[drave])))
	if len(r.Samples) > 0 {
		text += table(lines)
	}
	if slices.ContainsFunc(row.metrics, func(m metric) bool { return m.key == serialShare.key }) {
		text += threadShares(r.Samples[drave])
	}
	if r.WarmUp != nil {
		text += paragraph("Kafka's warm-up: " + r.WarmUp.describe() + ".")
	}
	if failures := r.failures(); failures != "" {
		text += paragraph(failures)
	}
	return text
}

// failures has a sentence for each system that was not measured.
func (r *rowResult) failures() (text string) {
	for _, system := range append([]string{drave}, r.others()...) {
		if err := r.Errors[system]; err != "" {
			text += fmt.Sprintf(" %s was %s: %s.", systemNames[system], notMeasured, err)
		}
	}
	return text
}

// threadShares lists the mean share of the CPU time of each thread name, in descending order.
func threadShares(samples []sample) string {
	shares := map[string]float64{}
	for _, s := range samples {
		for key, share := range s {
			if name, ok := strings.CutPrefix(key, "thread "); ok {
				shares[name] += share / float64(len(samples))
			}
		}
	}
	names := slices.Sorted(maps.Keys(shares))
	slices.SortStableFunc(names, func(a, b string) int { return int(math.Round(shares[b]) - math.Round(shares[a])) })
	var parts []string
	for _, name := range names {
		if shares[name] >= 1 {
			parts = append(parts, fmt.Sprintf("`%s` %.0f%%", name, shares[name]))
		}
	}
	if parts == nil {
		return ""
	}
	return paragraph("drave's CPU time by thread name: " + strings.Join(parts, ", ") + ".")
}

// targets compares the medians with their limits. It also lists the targets of rows that did not run.
func (r *results) targets() string {
	lines := [][]string{{"Load", "Metric", "drave before", "drave", "Target", "Result"}}
	for _, row := range rows {
		result := r.Rows[row.name]
		if result == nil {
			result = &rowResult{}
		}
		for _, m := range row.metrics {
			for _, t := range m.targets {
				wanted := map[direction]string{higher: "at least ", lower: "at most "}[m.better]
				switch {
				case t.allowsTie:
					wanted = "not behind " + systemNames[t.versus]
				case t.versus == "":
					wanted += number(t.limit)
				default:
					wanted += fmt.Sprint(t.limit, "× ", systemNames[t.versus])
				}
				earlier := ""
				if t.versus != before {
					earlier, _ = result.assess(before, m, t)
				}
				figure, outcome := result.assess(drave, m, t)
				if t.versus != "" && result.WarmUp != nil && !result.WarmUp.IsSteady {
					outcome += " (Kafka was not steady)"
				}
				lines = append(lines, []string{row.title, m.label, earlier, figure, wanted, outcome})
			}
		}
	}
	return "### Targets\n\n" + table(lines)
}

// assess returns the figure of a system that a target limits, and whether it meets the target.
func (r *rowResult) assess(system string, m metric, t target) (figure, outcome string) {
	s, v := compare(m, r.Samples[system], r.Samples[t.versus])
	if figure = ratios(s); t.versus == "" {
		s = summarize(column(r.Samples[system], m.key))
		figure = number(s.median)
	}
	figure += r.source(system, m)
	switch {
	case v == saturated:
		return "", v.describe(t.versus)
	case s.count == 0:
		return "", notMeasured
	case t.allowsTie && v == tooFewPairs:
		return figure, v.describe(t.versus)
	case t.allowsTie && v == tie:
		return figure, "met (tie)"
	case s.median == t.limit || (s.median > t.limit) == (m.better == higher):
		return figure, "met"
	}
	return figure, "**missed**"
}
