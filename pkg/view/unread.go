package view

import (
	"fmt"
	"strings"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// UnreadRegistry is a registry at headquarters that may have received pushes that its agent has not seen. There
// are three possible reasons: Silent, Polled, or, if neither is set, that the agent can't read the registry.
type UnreadRegistry struct {
	Site string `json:"site"`
	// Since is the time after which pushes may be unknown.
	Since *time.Time `json:"since,omitempty"`
	// Silent means that the site's agent doesn't respond.
	Silent bool `json:"silent,omitempty"`
	// Polled means that the registry can be read, but that no notification has arrived since it was last
	// compared with the catalog. Since is the time of that comparison.
	Polled bool `json:"polled,omitempty"`
}

// UnreadOf converts the unread registries of a response.
func UnreadOf(list []*treev1.UnreadRegistry) (out []UnreadRegistry) {
	for _, r := range list {
		out = append(out, UnreadRegistry{
			Site:   r.GetSite(),
			Since:  timeOrNil(r.GetSince()),
			Silent: r.GetSilent(),
			Polled: r.GetPolled(),
		})
	}
	return out
}

// Text explains why pushes may be unknown. Ages are relative to now, which can be nil.
func (r UnreadRegistry) Text(now *time.Time) string {
	var reason string
	switch {
	case r.Polled:
		reason = "its registry was last read" + timeWithAgeText(" at ", now, r.Since) +
			", and no notification has arrived since"
	case r.Silent:
		reason = "it doesn't respond" + sinceText(now, r.Since)
	default:
		reason = "its registry can't be read" + sinceText(now, r.Since)
	}
	return "newer pushes to " + r.Site + " are not known: " + reason
}

// unreadText returns a sentence for each unread registry, each on its own line.
func unreadText(s Style, unread []UnreadRegistry, asOf *time.Time) string {
	var b strings.Builder
	for _, r := range unread {
		text := r.Text(asOf)
		capitalized := strings.ToUpper(text[:1]) + text[1:]
		fmt.Fprintln(&b, s.paint(yellow, Clean(capitalized+".")))
	}
	return b.String()
}
