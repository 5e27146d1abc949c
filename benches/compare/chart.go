// Draws the published comparisons as an SVG chart.

package main

import (
	"fmt"
	"html"
	"math"
	"slices"
	"strings"
)

const (
	labelWidth, plotWidth, margin, lineHeight, headHeight = 450, 400, 20, 36, 50
	// The axis is logarithmic, and ends at this factor on both sides.
	factorMax = 8
)

// position returns the x coordinate of the factor by which drave is better.
func position(advantage float64) float64 {
	share := max(-1, min(1, math.Log(advantage)/math.Log(factorMax)))
	return labelWidth + plotWidth*(1+share)/2
}

// chart draws the median and the interval of each comparison that has a verdict and a ratio.
func chart(comparisons []comparison) string {
	comparisons = slices.DeleteFunc(slices.Clone(comparisons), func(c comparison) bool { return c.verdict < tie || !c.ratios.hasFactor() })
	width, height := labelWidth+plotWidth+margin, headHeight+lineHeight*len(comparisons)+margin/2
	var svg strings.Builder
	add := func(format string, values ...any) { fmt.Fprintf(&svg, format+"\n", values...) }
	text := func(x float64, y int, anchor, text string) {
		add(`<text x="%.0f" y="%d" text-anchor="%s">%s</text>`, x, y, anchor, html.EscapeString(text))
	}
	add(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="12">`, width, height)
	add(`<rect width="100%%" height="100%%" fill="white"/>`)
	text(position(1)-margin, 18, "end", "Kafka is better")
	text(position(1)+margin, 18, "start", "drave is better")
	for factor := 1.0 / factorMax; factor <= factorMax; factor *= 2 {
		text(position(factor), headHeight-12, "middle", fmt.Sprint(max(factor, 1/factor), "×"))
		add(`<path d="M%.0f %dV%d" stroke="%s"/>`, position(factor), headHeight-6, height-margin/2, map[bool]string{true: "#444", false: "#ddd"}[factor == 1])
	}
	for i, c := range comparisons {
		y, colour := headHeight+lineHeight*i+lineHeight/2, map[verdict]string{win: "#0969da", tie: "#777", loss: "#d1570f"}[c.verdict]
		text(labelWidth-margin/2, y-3, "end", strings.ReplaceAll(c.load, "`", ""))
		text(labelWidth-margin/2, y+11, "end", c.label)
		add(`<path d="M%.0f %dH%.0f" stroke="%s" stroke-width="2"/>`, position(c.advantage(c.ratios.low)), y, position(c.advantage(c.ratios.high)), colour)
		add(`<circle cx="%.0f" cy="%d" r="4" fill="%s"/>`, position(c.advantage(c.ratios.median)), y, colour)
	}
	return svg.String() + "</svg>\n"
}
