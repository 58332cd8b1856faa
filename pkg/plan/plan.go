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
	// MaxWaves is the largest number of waves in a plan.
	MaxWaves = 64
	// MaxGates is the largest number of gates before a wave, and also of gates after it.
	MaxGates = 16
	// MaxSpans is the largest number of time ranges in a window.
	MaxSpans = 32
	// MaxPolicies is the largest number of policies in a file.
	MaxPolicies = 256

	// MaxSoak is the longest soak time of a wave.
	MaxSoak = 30 * 24 * time.Hour
	// MaxTime is the longest deadline of a wave, and the longest freeze that a policy can allow.
	MaxTime = 365 * 24 * time.Hour
	// MaxInterval is the longest interval of a check.
	MaxInterval = 24 * time.Hour
	// MaxTimeout is the longest timeout of a check.
	MaxTimeout = 30 * 24 * time.Hour

	// maxGroups is the largest number of groups in a Quantity.
	maxGroups = 1 << 16
	// maxEntries is the largest number of entries in most lists, such as the groups of a wave or the patterns of a
	// policy.
	maxEntries = 1024
	// maxPatterns is the largest number of patterns in all policies together.
	maxPatterns = 4096
	// maxLabels is the largest number of labels in a selector or a group.
	maxLabels = 64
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

// Down returns the quantity as a number of groups, in a wave of n groups. Percentages are rounded down, but to
// at least 1.
func (q Quantity) Down(n int) uint32 {
	if !q.Percent {
		return q.N
	}
	return uint32(max(1, uint64(n)*uint64(q.N)/100))
}

// Up returns the quantity as a number of groups, in a wave of n groups. Percentages are rounded up.
func (q Quantity) Up(n int) uint32 {
	if !q.Percent {
		return q.N
	}
	return uint32((uint64(n)*uint64(q.N) + 99) / 100)
}

// Plan is a parsed plan file, which divides the groups into waves. Its patterns are not resolved to groups
// yet: see Resolve. Settings that the file omits have their defaults.
type Plan struct {
	Name string
	// Timezone is the IANA name of the time zone in which the windows are evaluated.
	Timezone string
	Waves    []Wave

	// file is the name of the file in errors and warnings. It is empty if the plan is not from a file.
	file string
}

// Wave is a set of groups that get a release together.
type Wave struct {
	Name string

	// Groups are the paths and patterns of the wave's groups. Exactly one of Groups and MatchLabels is set.
	Groups []string
	// MatchLabels selects the groups that have all of these labels.
	MatchLabels map[string]string

	// MaxConcurrent is how many groups are updated at a time.
	MaxConcurrent Quantity
	// MaxFailures is how many groups may fail before OnFailure applies.
	MaxFailures Quantity
	// Soak is the time that the rollout waits after the wave.
	Soak time.Duration
	// Before and After are the gates that the rollout must pass before and after the wave.
	Before, After []*catalogv1.Gate
	// During are the checks that are repeated while the wave runs and soaks.
	During []*catalogv1.Gate
	// Window has the hours in which the wave may move tags. If it is nil, the wave may move them at any time.
	Window *catalogv1.Window
	// OnFailure is the reaction to too many failed groups: "pause", "abort" or "rollback".
	OnFailure string
	// OnOffline is the reaction to a group that is offline: "wait", "skip" or "fail".
	OnOffline string
	// Deadline limits how long a group may wait for its release, take to complete it, or take to roll it back.
	// If it is 0, there is no limit.
	Deadline time.Duration
	// AwaitHealthy means that a group counts as done only while its clusters report the release as healthy.
	AwaitHealthy bool

	// onOfflineSet is true if the file sets OnOffline, either in the wave or in the defaults.
	onOfflineSet bool

	// place is the position of the wave in the file, and groupPlaces has the position of each entry of Groups.
	place       place
	groupPlaces []place
}

// SkipsOfflineByDefault reports whether a wave skips offline groups only because its file does not set
// onOffline. Resolve treats that default with more caution than an explicit "skip": it keeps a wave that tests
// the release from skipping all its groups.
func (w Wave) SkipsOfflineByDefault() bool { return w.OnOffline == DefaultOnOffline && !w.onOfflineSet }

// place is the position of a key in a file. It is the zero value if the plan is not from a file.
type place struct {
	line int
	key  string
}

// child returns the place of a key below p. It has the line of p. The child of the zero place is the zero
// place.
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
	// File is the name of the file. It is empty if there is no file.
	File string
	// Line is the line in the file. It is 0 if the warning is not about one line.
	Line int
	// Key is the path of the key, such as spec.waves[0].soak. It may be empty.
	Key string
	// Text describes the likely mistake.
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
