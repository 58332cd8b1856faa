package plan

import (
	"fmt"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// These are the defaults of a plan, of its waves and of their checks. They also apply to rollouts without a
// plan.
const (
	DefaultOnFailure     = "pause"
	DefaultOnOffline     = "skip"
	DefaultDeadline      = 6 * time.Hour
	DefaultTimezone      = "UTC"
	DefaultCheckInterval = 30 * time.Second
	DefaultCheckTimeout  = 10 * time.Minute
)

// DefaultMaxConcurrent is how many groups of a wave are updated at a time by default. The default of
// MaxFailures is zero, so no group may fail.
var DefaultMaxConcurrent = Quantity{N: 25, Percent: true}

// These are the limits of plans and policies. They are the same as in the catalog, so that the catalog accepts
// every valid file.
const (
	MaxWaves    = 64
	MaxGates    = 16 // before a wave, and after it
	MaxSpans    = 32 // of a window
	MaxPolicies = 256
	MaxSoak     = 30 * 24 * time.Hour
	MaxTime     = 365 * 24 * time.Hour // of deadlines and freezes
	MaxInterval = 24 * time.Hour       // of a check
	MaxTimeout  = 30 * 24 * time.Hour  // of a check
	maxGroups   = 1 << 16
	// maxEntries is the largest number of patterns and paths in a wave, and of patterns in a policy.
	// maxPatterns applies to all policies together.
	maxEntries  = 1024
	maxPatterns = 4096
	maxLabels   = 64
)

// Quantity is a number of groups, or a percentage of a wave's groups.
type Quantity struct {
	N       uint32
	Percent bool
}

// String returns the quantity as it is written in a file.
func (q Quantity) String() string {
	if q.Percent {
		return fmt.Sprintf("%d%%", q.N)
	}
	return fmt.Sprint(q.N)
}

// Down returns the quantity for n groups. Percentages are rounded down, but to at least 1.
func (q Quantity) Down(n int) uint32 {
	if !q.Percent {
		return q.N
	}
	return uint32(max(1, uint64(n)*uint64(q.N)/100))
}

// Up returns the quantity for n groups. Percentages are rounded up.
func (q Quantity) Up(n int) uint32 {
	if !q.Percent {
		return q.N
	}
	return uint32((uint64(n)*uint64(q.N) + 99) / 100)
}

// Plan is a parsed plan file, which divides the groups into waves. Its patterns are not resolved to groups
// yet: see Resolve. Settings that the file omits have their defaults.
type Plan struct {
	Name     string
	Timezone string // an IANA name
	Waves    []Wave

	file string
}

// Wave is a set of groups that get a release together.
type Wave struct {
	Name string
	// Groups are paths and patterns. Exactly one of Groups and MatchLabels is set.
	Groups []string
	// MatchLabels selects the groups that have all of these labels.
	MatchLabels   map[string]string
	MaxConcurrent Quantity
	MaxFailures   Quantity
	Soak          time.Duration
	Before, After []*catalogv1.Gate
	Window        *catalogv1.Window // nil: at any time
	OnFailure     string            // pause, abort or rollback
	OnOffline     string            // wait, skip or fail
	Deadline      time.Duration     // 0: none
	AwaitHealthy  bool              // a group counts only while its clusters report the release as healthy

	onOfflineSet bool // the file sets OnOffline, in the wave or in the defaults

	place       place   // in the file
	groupPlaces []place // of Groups
}

// SkipsOfflineByDefault reports whether a wave skips offline groups only because its file does not set
// onOffline. If other waves follow, such a wave does not skip all its groups: it waits until a group below
// headquarters has the release.
func (w Wave) SkipsOfflineByDefault() bool { return w.OnOffline == DefaultOnOffline && !w.onOfflineSet }

// place is the position of a key in a file. It is the zero value if the plan is not from a file.
type place struct {
	line int
	key  string
}

// child returns the place of a key below p. It has the line of p.
func (p place) child(key string) place {
	if p.key == "" {
		return p
	}
	return place{p.line, p.key + "." + key}
}

// Default returns the plan for rollouts without one: a single wave with all groups.
func Default() *Plan {
	return &Plan{
		Timezone: DefaultTimezone,
		Waves: []Wave{{
			Name:          "all",
			Groups:        []string{matchAllPattern},
			MaxConcurrent: DefaultMaxConcurrent,
			OnFailure:     DefaultOnFailure,
			OnOffline:     DefaultOnOffline,
			Deadline:      DefaultDeadline,
		}},
	}
}

// Warning points to a likely mistake in a valid plan or policy.
type Warning struct {
	File string // empty if there is no file
	Line int    // 0: not in the file
	Key  string
	Text string
}

// String returns the warning in the form of the errors: file:line: key: text.
func (w Warning) String() string {
	where := ""
	if w.File != "" {
		where = w.File + ": "
		if w.Line > 0 {
			where = fmt.Sprintf("%s:%d: ", w.File, w.Line)
		}
	}
	if w.Key != "" {
		where += w.Key + ": "
	}
	return where + w.Text
}
