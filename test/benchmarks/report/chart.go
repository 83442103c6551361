package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

var panels = []struct{ title, benchmark string }{
	{"New id", "Peers/100k/new/serial"},
	{"Duplicate of any id", "Peers/100k/duplicate/serial"},
	{"Duplicate of a recent id", "Peers/100k/recent/serial"},
}

// The layout, in pixels.
const (
	margin     = 16
	panelTop   = 64
	panelWidth = 320
	nameWidth  = 114
	longestBar = 145
	rowHeight  = 24
)

type bar struct {
	peer string
	took figure
}

// drawChart returns an SVG with a panel of bars for each workload.
func drawChart(r *results, peers []string) (string, error) {
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" font-family="sans-serif" font-size="13" fill="#1f2328">
<rect width="100%%" height="100%%" rx="6" fill="#fff"/>
<text x="%d" y="28">Nanoseconds for an id, with one goroutine and a capacity of 100,000. Shorter is better; each panel has its own scale.</text>
`, margin+len(panels)*panelWidth, panelTop+(len(peers)+1)*rowHeight, margin)
	for i, panel := range panels {
		var bars []bar
		for _, peer := range peers {
			took, err := r.Get(panel.benchmark, peer+"-ns/id")
			if err != nil {
				return "", err
			}
			bars = append(bars, bar{peer, took})
		}
		drawPanel(&svg, margin+i*panelWidth, panel.title, bars)
	}
	return svg.String() + "</svg>\n", nil
}

func drawPanel(svg *strings.Builder, left int, title string, bars []bar) {
	slices.SortFunc(bars, func(a, b bar) int { return cmp.Compare(a.took, b.took) })
	fmt.Fprintf(svg, `<text x="%d" y="%d" font-weight="bold">%s</text>`+"\n", left, panelTop, title)
	for i, b := range bars {
		color := "#afb8c1"
		if b.peer == "idem" {
			color = "#0969da"
		}
		length := int(longestBar * b.took / bars[len(bars)-1].took)
		fmt.Fprintf(svg, `<g transform="translate(%d %d)"><text>%s</text>`, left, panelTop+(i+1)*rowHeight, b.peer)
		fmt.Fprintf(svg, `<rect x="%d" y="-12" width="%d" height="15" fill="%s"/>`, nameWidth, length, color)
		fmt.Fprintf(svg, `<text x="%d" dx="5">%s</text></g>`+"\n", nameWidth+length, b.took)
	}
}
