package budget

import (
	"fmt"
	"regexp"
	"strconv"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/config"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Group holds the limits for the links of one group.
type Group struct {
	// Name is the name of the budget that selects the group. It is empty if no budget does.
	Name string
	// Link limits the link from the parent, and Children all links to the children together.
	Link, Children Schedule
	// UrgentExceeds is true if neither limit applies to urgent content.
	UrgentExceeds bool
}

// Of returns the limits of the group with the given path and labels. They come from the first budget that
// selects the group. override is the temporary limit of the group's link to its parent, and may be nil.
func Of(budgets []*catalogv1.Budget, group string, labels map[string]string, override *catalogv1.RateOverride) Group {
	b := For(budgets, group, labels) // a nil budget has no periods, and so no limits
	zone := zoneOf(b)
	g := Group{
		Name:          b.GetName(),
		Link:          Schedule{Zone: zone},
		Children:      Schedule{Zone: zone, Periods: b.GetChildren()},
		UrgentExceeds: b.GetUrgentExceeds(),
	}

	hasParent := grouppath.Parent(group) != ""
	if hasParent {
		g.Link.Periods = b.GetLink()
		g.Link.Override = override
	}
	return g
}

var (
	zeroRate    = regexp.MustCompile(`^0 ?([kMG]?(bps|bit/s))?$`)
	rateInBytes = regexp.MustCompile(`^[0-9.]+ ?[kKMG]?Bps$`)
)

// ParseRate parses a rate such as "2Mbps", and returns it in bits per second. It has the syntax of
// config.ParseRate, with these differences:
//
//   - "0" is valid, and stops all content.
//   - "unlimited" results in Unlimited, and not in 0.
//   - An empty text is an error.
func ParseRate(text string) (int64, error) {
	if zeroRate.MatchString(text) {
		return 0, nil
	}

	rate, err := config.ParseRate(text)
	switch {
	case err != nil && rateInBytes.MatchString(text):
		return 0, err // this error already suggests the right rate in bits
	case err != nil || text == "":
		return 0, fmt.Errorf("%q is not a rate; write a number with bps, kbps, Mbps or Gbps, such as 2Mbps, 0 to stop "+
			"content, or unlimited", text)
	case rate == 0: // config.ParseRate returns 0 for "unlimited"
		return Unlimited, nil
	}
	return int64(rate), nil
}

// FormatRate formats a rate in the syntax that ParseRate accepts.
func FormatRate(rate int64) string {
	switch {
	case rate < 0:
		return "unlimited"
	case rate == 0:
		return "0"
	}

	units := []string{"bps", "kbps", "Mbps", "Gbps"}
	unit := 0
	n := float64(rate)
	for n >= 1000 && unit < len(units)-1 {
		n /= 1000
		unit++
	}
	// The precision of a float32 hides the rounding errors of the divisions.
	return strconv.FormatFloat(n, 'f', -1, 32) + units[unit]
}
