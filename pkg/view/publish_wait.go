package view

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// PublishWait is the result of `publish --wait` with --group, --min, --skip-offline or --staged. The selected
// sites are those that the command waits for: the sites within --group, without those that --skip-offline
// leaves out.
type PublishWait struct {
	// Met means that enough sites have the image.
	Met bool `json:"met"`
	// Ready is how many of the selected sites have the image, and Wanted how many must have it.
	Ready  int `json:"ready"`
	Wanted int `json:"wanted"`
	// Staged means that a site counts as soon as it has the content, even without the tag.
	Staged bool `json:"-"`

	// The next three lists contain the sites that lack the image. Missing has the selected sites, Offline has
	// the sites that --skip-offline left out, and OtherGroups has the sites outside of --group.
	Missing     []string `json:"missing"`
	Offline     []string `json:"offline"`
	OtherGroups []string `json:"otherGroups"`

	// Outages has the cause for each site that counts as offline although it answers, because its registry
	// can't store anything.
	Outages map[string]string `json:"outages,omitempty"`
	// CopiesBelow are the sites below headquarters that count as copies of the image, in place of offline
	// registries of headquarters.
	CopiesBelow []string `json:"copiesBelow,omitempty"`
}

// readyWord returns the word for the sites that are counted in Ready. It is "delivered" only if they must have
// the tag.
func (w *PublishWait) readyWord() string {
	if w.Staged {
		return "ready"
	}
	return "delivered"
}

// maxLeftOutSites is the maximum number of sites that one list in leftOutText names.
const maxLeftOutSites = 10

// leftOutText names the sites that lack the image, with one line for each reason. It shortens long lists.
func (w *PublishWait) leftOutText() string {
	text := leftOutLine("offline", w.Offline)
	// A site in Outages answers, so say why it counts as offline.
	outageSites := slices.Sorted(maps.Keys(w.Outages))
	for _, site := range outageSites[:min(len(outageSites), maxLeftOutSites)] {
		text += fmt.Sprintf("    %s: %s\n", Clean(site), Clean(w.Outages[site]))
	}

	text += leftOutLine("other groups", w.OtherGroups)
	text += leftOutLine("not "+w.readyWord(), w.Missing)
	return text
}

// leftOutLine names the sites that lack the image for one reason. It returns "" if there are none.
func leftOutLine(why string, sites []string) string {
	if len(sites) == 0 {
		return ""
	}
	return fmt.Sprintf("  Left out (%s): %s\n", why, Clean(phrase.List(sites, maxLeftOutSites)))
}

// copiesBelowText returns a line that names the sites in CopiesBelow, or "" if there are none.
func (w *PublishWait) copiesBelowText() string {
	if len(w.CopiesBelow) == 0 {
		return ""
	}
	return "  Counted as a copy below headquarters: " + Clean(strings.Join(w.CopiesBelow, ", ")) + "\n"
}
