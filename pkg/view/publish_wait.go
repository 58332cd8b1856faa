package view

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// PublishWait is the result of publish --wait with --group, --min, --skip-offline or --staged.
type PublishWait struct {
	// Met means that enough sites have the image.
	Met bool `json:"met"`
	// Ready is how many of the selected sites have the image, and Wanted how many must have it.
	Ready  int `json:"ready"`
	Wanted int `json:"wanted"`
	// Staged means that a site counts as soon as it has the content, even without the tag.
	Staged bool `json:"-"`
	// These sites lack the image: the selected ones, those that --skip-offline left out, and those outside of --group.
	Missing     []string `json:"missing"`
	Offline     []string `json:"offline"`
	OtherGroups []string `json:"otherGroups"`
	// Outages has the cause for each offline site that answers, but whose registry can store nothing.
	Outages map[string]string `json:"outages,omitempty"`
	// CopiesBelow are the sites that count as copies in place of offline registries of headquarters.
	CopiesBelow []string `json:"copiesBelow,omitempty"`
}

// readyWord returns the word for the sites that count. Only a site that has the tag is called delivered.
func (w *PublishWait) readyWord() string {
	if w.Staged {
		return "ready"
	}
	return "delivered"
}

// leftOutText names the first sites that lack the image, with one line for each reason.
func (w *PublishWait) leftOutText() (text string) {
	const limit = 10
	add := func(why string, sites []string) {
		if len(sites) > 0 {
			text += fmt.Sprintf("  Left out (%s): %s\n", why, Clean(phrase.List(sites, limit)))
		}
	}
	add("offline", w.Offline)
	for _, site := range slices.Sorted(maps.Keys(w.Outages))[:min(len(w.Outages), limit)] {
		text += fmt.Sprintf("    %s: %s\n", Clean(site), Clean(w.Outages[site]))
	}
	add("other groups", w.OtherGroups)
	add("not "+w.readyWord(), w.Missing)
	return text
}

// copiesBelowText returns a line that names the copies below headquarters, if there are any.
func (w *PublishWait) copiesBelowText() string {
	if len(w.CopiesBelow) == 0 {
		return ""
	}
	return "  Counted as a copy below headquarters: " + Clean(strings.Join(w.CopiesBelow, ", ")) + "\n"
}
