// Package clock decides whether the clock of a machine can be believed, and says which time it is if not.
//
// A Clock knows the last time that it believed, and how long the process has run since. While the machine's clock agrees
// with their sum, it is believed. Otherwise it is in doubt, and the sum counts. Only a time is stored. So a machine that was
// off for long is in doubt, too: that looks the same as a clock that is ahead. The doubt ends when the machine's clock
// returns, when other agents confirm it, or when a person does.
package clock

import (
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
)

// Tolerance is by how much two times may differ and still agree. Certificates begin at least that much too early.
const Tolerance = 5 * time.Minute

// maxDrift is how far a clock without NTP may plausibly have drifted. No agent notices that of its own clock.
const maxDrift = time.Hour

// Clock is safe for concurrent use.
type Clock struct {
	machineTime   func() time.Time
	path          string
	hadStoredTime bool // the file had a time at the start

	mu         sync.Mutex
	current    time.Time // the result of Now, when it was last asked for
	advancedAt time.Time // when that was; only its monotonic reading is used
	believed   time.Time
	saved      time.Time
	doubt      *Doubt
	isBorrowed bool // time comes from another agent or from Assume, and not from this machine
}

// Doubt says why a clock is not believed. It is replaced, never modified.
type Doubt struct {
	// Offset is how far the machine's clock is ahead of Now.
	Offset time.Duration
	// RefutedBy is a site that believes another time. If it is empty, the machine's clock may be right.
	RefutedBy string
	// Difference is how far the machine's clock is ahead of that site.
	Difference time.Duration
	// Blamed means that more than the word of that site speaks against this machine. Otherwise either may be wrong.
	Blamed bool
	// Corrected means that Now agrees with that site, so that others can go by it.
	Corrected bool
	// Began is for time.Since.
	Began time.Time
}

// Open returns the clock whose time is stored in a file. If that is missing or damaged, the machine's clock is believed
// until Assume.
func Open(path string, machineTime func() time.Time) *Clock {
	c := &Clock{machineTime: machineTime, path: path, advancedAt: time.Now(), current: machineTime().Round(0)}
	text, _ := os.ReadFile(path)
	if t, err := time.Parse(time.RFC3339Nano, strings.TrimSpace(string(text))); err == nil {
		c.current = t
		c.saved = t
		c.hadStoredTime = true
	}
	c.believed = c.current
	return c
}

// Assume names the last time that is known to have passed. It counts only if no time was stored.
func (c *Clock) Assume(t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.hadStoredTime {
		c.current = t.Round(0)
		c.advancedAt = time.Now()
		c.believed = t.Round(0)
		c.doubt = nil
		c.isBorrowed = true
	}
}

// Save stores the time for the next start.
func (c *Clock) Save() error {
	now := c.Now()
	if err := atomicfile.Replace(c.path, []byte(now.UTC().Format(time.RFC3339Nano)+"\n"), 0o600); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.saved = now
	return nil
}

// Saved returns the time of the last Save, which may have been before a restart. It is zero if there was none, and for a
// nil Clock.
func (c *Clock) Saved() time.Time {
	if c == nil {
		return time.Time{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.saved
}

// advance judges the machine's clock, and returns its time. The caller holds mu.
func (c *Clock) advance() time.Time {
	machine := c.machineTime()
	now := time.Now()
	c.current = c.current.Add(now.Sub(c.advancedAt))
	c.advancedAt = now
	switch offset := machine.Sub(c.current); {
	case offset.Abs() <= Tolerance:
		c.current = machine.Round(0)
		c.doubt = nil
		c.isBorrowed = false
		if c.current.After(c.believed) {
			c.believed = c.current
		}
	case c.doubt == nil || (offset-c.doubt.Offset).Abs() > Tolerance:
		c.doubt = &Doubt{Offset: offset, Began: now}
	}
	return machine
}

// Now returns the time of day.
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if machine := c.advance(); c.doubt == nil {
		return machine
	}
	return c.current
}

// Believed returns the latest time that was believed. It stands still during a doubt.
func (c *Clock) Believed() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance()
	return c.believed
}

// Doubt returns nil while the machine's clock is believed. A nil Clock has no doubt.
func (c *Clock) Doubt() *Doubt {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance()
	return c.doubt
}

// Accept believes the machine's clock, since a person says that it is right.
func (c *Clock) Accept() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.accept(c.advance())
}

func (c *Clock) accept(machine time.Time) {
	c.current = machine.Round(0)
	c.believed = machine.Round(0)
	c.doubt = nil
}

// Reading is the time of another agent.
type Reading struct {
	Site string
	Time time.Time
	// Doubted means that it is only what that agent's machine shows. It then confirms only that much time has passed, since
	// two dead batteries show the same early date.
	Doubted bool
	// Below means that the agent is in a group below. This agent takes its time only if the own clock is behind, or shows an even
	// later one. So a city can't send its province into the future at each boot.
	Below bool
}

// Compare lets other agents vote on a clock that is in doubt. If they refute it, Now moves on to their time. It never moves
// back, since that would make expired credentials valid.
func (c *Clock) Compare(readings ...Reading) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	machine := c.advance()
	if c.doubt == nil {
		return
	}
	votes := 0
	var opponent Reading
	for _, r := range readings {
		switch agrees := timesAgree(r.Time, machine); {
		case agrees && (!r.Doubted || c.doubt.Offset > 0 && c.doubt.RefutedBy == ""):
			votes++
		case !agrees && !r.Doubted:
			votes--
			if opponent.Site == "" || opponent.Below && (!r.Below || r.Time.Before(opponent.Time)) {
				opponent = r
			}
		}
	}
	if votes > 0 {
		c.accept(machine)
	} else if votes < 0 {
		c.refute(machine, opponent, c.doubt.Blamed || c.hasJumped(opponent) || isConfirmedElsewhere(opponent, readings))
	}
}

// refute notes that another agent believes another time. The caller holds mu.
func (c *Clock) refute(machine time.Time, other Reading, blamed bool) {
	mayFollow := !other.Below || c.doubt.Offset < 0 || other.Time.Before(machine)
	if mayFollow && other.Time.After(c.current) {
		c.current = other.Time
		c.isBorrowed = true
	}
	previous := c.doubt
	next := &Doubt{
		Offset:     machine.Sub(c.current),
		RefutedBy:  other.Site,
		Difference: machine.Sub(other.Time),
		Blamed:     blamed,
		Corrected:  timesAgree(other.Time, c.current),
		Began:      previous.Began,
	}
	sameVerdict := previous.RefutedBy != "" && next.Corrected == previous.Corrected && next.Blamed == previous.Blamed
	if !sameVerdict || (next.Offset-previous.Offset).Abs() > Tolerance {
		c.doubt = next
	}
}

// hasJumped reports whether the machine's clock has left a time that it shared with another agent. A small offset does not
// show that: the other clock may have drifted back by about the time for which this machine was off.
func (c *Clock) hasJumped(other Reading) bool {
	return !c.isBorrowed && timesAgree(other.Time, c.current) && c.doubt.Offset.Abs() > maxDrift
}

// isConfirmedElsewhere reports whether an agent at another place has the same time as a reading. Only a group below is known to
// be at another place. The members of one group are often wrong together.
func isConfirmedElsewhere(reading Reading, readings []Reading) bool {
	return slices.ContainsFunc(readings, func(r Reading) bool {
		elsewhere := r.Below && r.Site != reading.Site
		return elsewhere && !r.Doubted && timesAgree(r.Time, reading.Time)
	})
}

func timesAgree(a, b time.Time) bool { return a.Sub(b).Abs() <= Tolerance }
