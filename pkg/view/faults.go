package view

import (
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// maxFaults is the maximum number of faults in the text of a Tree.
const maxFaults = 10

// faultsText lists the faults that the sites report. A fault is a setting that can't do what its author meant.
// If several sites report the same fault, it is listed once.
func (t Tree) faultsText(style Style) string {
	var texts []string
	sitesByText := map[string][]string{}
	for _, g := range t.Groups {
		for _, m := range g.Members {
			for line := range strings.Lines(m.Faults) {
				text := Clean(strings.TrimSuffix(line, "\n"))
				if sitesByText[text] == nil {
					texts = append(texts, text)
				}
				sitesByText[text] = append(sitesByText[text], Clean(m.Site))
			}
		}
	}

	var b strings.Builder
	for _, text := range texts[:min(len(texts), maxFaults)] {
		b.WriteString(style.paint(yellow, "Fault at "+phrase.List(sitesByText[text], maxWarnedSites)+": "+text) + "\n")
	}
	if more := len(texts) - maxFaults; more > 0 {
		fmt.Fprintf(&b, "fanoutctl tree -o json lists %d more faults\n", more)
	}
	return b.String()
}
