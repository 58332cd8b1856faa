// Package clock decides whether the clock of a machine can be believed, and provides the time if it can't.
//
// A Clock computes the expected time: the last time that it believed, plus how long the process has run since.
// While the machine's clock agrees with the expected time, it is believed. Otherwise it is in doubt, and the
// agent uses the expected time instead.
//
// Only a time is stored across restarts. A long shutdown therefore looks like a clock that is ahead, and also
// starts a doubt. A doubt ends when the machine's clock returns to the expected time, or when other agents or a
// person confirm the machine's clock.
package clock

import (
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
)

// Tolerance is the largest difference at which two times still agree. The validity of a certificate begins at
// least this long before it is issued.
const Tolerance = 5 * time.Minute

// maxDrift is how far a clock without NTP may plausibly have drifted. An agent can't notice such a slow drift
// of its own clock.
const maxDrift = time.Hour

// Clock provides the time of day, and checks the machine's clock at each use. It is safe for concurrent use.
//
// For example, a machine with a dead battery boots in 1970. That is far from the stored time, so a doubt
// begins, and Now continues from the stored time. If other agents then report today's time, Compare "refutes"
// the machine's clock, and moves Now forward to their time. The doubt lasts until the machine's clock is set
// right.
type Clock struct {
	machineTime   func() time.Time // reads the machine's clock
	path          string           // the file in which Save stores the time
	hadStoredTime bool             // whether Open found a time in the file

	// mu guards the fields below.
	mu sync.Mutex
	// expected is the expected time as of the last call of advance. Without a doubt, it equals the machine's
	// time.
	expected time.Time
	// advancedAt is when expected was last advanced. Only its monotonic reading is used.
	advancedAt time.Time
	// lastBelieved is the latest time at which the machine's clock was believed.
	lastBelieved time.Time
	// saved is the time that the file contains.
	saved time.Time
	// doubt is nil while the machine's clock is believed.
	doubt *Doubt
	// isBorrowed is true if expected comes from another agent or from Assume, and not from this machine.
	isBorrowed bool
}

// Doubt describes why the machine's clock is not believed. A Clock replaces its Doubt, and never modifies it.
//
// At first, only Offset and Began are set. The other fields are set once other agents have refuted the
// machine's clock, by reporting a different time. Blamed then reports whether the evidence points to this
// machine, and Corrected reports whether Clock.Now is usable anyway. The two are independent.
type Doubt struct {
	// Offset is how far the machine's clock is ahead of Clock.Now. It is negative if that clock is behind.
	Offset time.Duration
	// RefutedBy is the name of a site that believes another time. If it is empty, the machine's clock may be
	// right.
	RefutedBy string
	// Difference is how far the machine's clock is ahead of the time of the site that has refuted it.
	Difference time.Duration
	// Blamed is true if there is more evidence against the machine's clock than the time of one other site:
	// the clock has jumped, or a site at another location agrees with that site. Otherwise either of the two
	// clocks may be wrong.
	Blamed bool
	// Corrected is true if Clock.Now agrees with the site that has refuted the machine's clock, so that other
	// agents can rely on Now.
	Corrected bool
	// Began is when the doubt began. Use it only with time.Since, because it is not a reliable time of day.
	Began time.Time
}

// isRefuted reports whether other agents have refuted the machine's clock.
func (d *Doubt) isRefuted() bool { return d.RefutedBy != "" }

// Open returns a Clock that stores its time in the file at path. machineTime reads the machine's clock. If the
// file is missing or damaged, the machine's clock is believed until Assume is called.
func Open(path string, machineTime func() time.Time) *Clock {
	// Round(0) removes the monotonic reading, here and below, so that times of day are compared.
	c := &Clock{machineTime: machineTime, path: path, advancedAt: time.Now(), expected: machineTime().Round(0)}

	text, _ := os.ReadFile(path)
	if t, err := time.Parse(time.RFC3339Nano, strings.TrimSpace(string(text))); err == nil {
		c.expected = t
		c.saved = t
		c.hadStoredTime = true
	}

	c.lastBelieved = c.expected
	return c
}

// Assume starts the clock from t, which is the latest time that is known to have passed. It has no effect if
// Open found a stored time.
func (c *Clock) Assume(t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.hadStoredTime {
		c.expected = t.Round(0)
		c.advancedAt = time.Now()
		c.lastBelieved = t.Round(0)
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

// Saved returns the time of the last Save, which may have been before a restart. It returns the zero time if
// the clock was never saved, or if c is nil.
func (c *Clock) Saved() time.Time {
	if c == nil {
		return time.Time{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.saved
}

// advance adds the time that has passed to c.expected, and compares the result with the machine's clock. That
// may begin or end a doubt. It returns the machine's time. The caller must hold c.mu.
func (c *Clock) advance() time.Time {
	machine := c.machineTime()
	now := time.Now()
	c.expected = c.expected.Add(now.Sub(c.advancedAt))
	c.advancedAt = now

	offset := machine.Sub(c.expected)
	if offset.Abs() <= Tolerance {
		// The machine's clock is believed.
		c.expected = machine.Round(0)
		c.doubt = nil
		c.isBorrowed = false
		if c.expected.After(c.lastBelieved) {
			c.lastBelieved = c.expected
		}
		return machine
	}

	// A new doubt begins when the machine's clock leaves the expected time, and each time that it jumps again.
	if c.doubt == nil || !offsetsAgree(offset, c.doubt.Offset) {
		c.doubt = &Doubt{Offset: offset, Began: now}
	}
	return machine
}

// Now returns the time of day: the machine's time while it is believed, and otherwise the expected time.
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()

	machine := c.advance()
	if c.doubt == nil {
		return machine
	}
	return c.expected
}

// Believed returns the latest time that was believed. It stands still during a doubt.
func (c *Clock) Believed() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance() // it updates lastBelieved
	return c.lastBelieved
}

// Doubt returns the current doubt. It returns nil while the machine's clock is believed, or if c is nil.
func (c *Clock) Doubt() *Doubt {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance() // it may begin or end a doubt
	return c.doubt
}

// Accept ends a doubt, because a person has confirmed that the machine's clock is right.
func (c *Clock) Accept() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acceptLocked(c.advance())
}

// acceptLocked believes the given time of the machine's clock. The caller must hold c.mu.
func (c *Clock) acceptLocked(machine time.Time) {
	c.expected = machine.Round(0)
	c.lastBelieved = machine.Round(0)
	c.doubt = nil
}

// Reading is the time of another agent.
type Reading struct {
	Site string
	Time time.Time
	// Doubted is true if Time is the raw clock of that agent's machine, which the agent itself may not
	// believe. Such a reading never refutes this machine's clock. It can only confirm a clock that is ahead of
	// the expected time. Otherwise, two machines with dead batteries would confirm each other's early date.
	Doubted bool
	// Below is true if the agent is in a group below this one. Such a reading is trusted less, so that a group
	// can't move its parent's time into the future at each boot of the parent. See Clock.mayFollow for the rule.
	Below bool
}

// Compare lets the readings of other agents vote on a machine's clock that is in doubt:
//   - If most votes confirm the clock, the doubt ends.
//   - If most votes refute it, the doubt records that. Now may also move forward to the most reliable refuting
//     reading (see mayFollow). It never moves back, since that would make expired credentials valid again.
//   - After a tie, nothing changes.
//
// Compare does nothing without a doubt, or if c is nil.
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

	confirming, refuting := c.splitVotes(machine, readings)
	switch {
	case len(confirming) > len(refuting):
		c.acceptLocked(machine)
	case len(refuting) > len(confirming):
		opponent := mostReliable(refuting)
		// Blame this machine if there is more evidence than one reading: an earlier verdict, a jump of its
		// clock, or a second location that agrees with the opponent.
		blamed := c.doubt.Blamed || c.hasJumped(opponent) || isConfirmedElsewhere(opponent, readings)
		c.refute(machine, opponent, blamed)
	}
}

// splitVotes returns the readings that vote for the machine's clock, and those that vote against it. A doubted
// reading may do neither. The caller must hold c.mu, and the clock must be in doubt.
func (c *Clock) splitVotes(machine time.Time, readings []Reading) (confirming, refuting []Reading) {
	for _, reading := range readings {
		agrees := timesAgree(reading.Time, machine)
		switch {
		case agrees && c.mayConfirm(reading):
			confirming = append(confirming, reading)
		case !agrees && !reading.Doubted:
			refuting = append(refuting, reading)
		}
	}
	return confirming, refuting
}

// mayConfirm reports whether a reading that agrees with the machine's clock counts as a vote for that clock. The
// caller must hold c.mu, and the clock must be in doubt.
func (c *Clock) mayConfirm(reading Reading) bool {
	if !reading.Doubted {
		return true
	}
	// A clock that is ahead may only have been shut down for long. One that is behind may have a dead battery,
	// like the machine of the doubted reading.
	isAhead := c.doubt.Offset > 0
	return isAhead && !c.doubt.isRefuted()
}

// mostReliable returns the most reliable of the readings.
func mostReliable(readings []Reading) (best Reading) {
	for _, reading := range readings {
		hasNoneYet := best.Site == ""
		if hasNoneYet || isMoreReliable(reading, best) {
			best = reading
		}
	}
	return best
}

// isMoreReliable reports whether reading should replace best, the most reliable reading so far. The first
// reading that is not from a group below wins. Among readings from below, the earliest time wins, since it
// moves the expected time forward the least.
func isMoreReliable(reading, best Reading) bool {
	if !best.Below {
		return false
	}
	return !reading.Below || reading.Time.Before(best.Time)
}

// refute records that opponent contradicts the machine's clock, and may move the expected time forward to the
// opponent's time. The caller must hold c.mu, and the clock must be in doubt.
func (c *Clock) refute(machine time.Time, opponent Reading, blamed bool) {
	if opponent.Time.After(c.expected) && c.mayFollow(machine, opponent) {
		c.expected = opponent.Time
		c.isBorrowed = true
	}

	previous := c.doubt
	next := &Doubt{
		Offset:     machine.Sub(c.expected),
		RefutedBy:  opponent.Site,
		Difference: machine.Sub(opponent.Time),
		Blamed:     blamed,
		Corrected:  timesAgree(opponent.Time, c.expected),
		Began:      previous.Began,
	}

	// The offset varies a little with each comparison, and so may the refuting site. That is no new Doubt.
	sameVerdict := previous.isRefuted() && next.Corrected == previous.Corrected && next.Blamed == previous.Blamed
	if sameVerdict && offsetsAgree(next.Offset, previous.Offset) {
		return
	}
	c.doubt = next
}

// mayFollow reports whether the expected time may move forward to the time of opponent. A group below must not
// push its parent's time into the future at each boot of the parent, so it is followed only in two cases. The
// caller must hold c.mu, and the clock must be in doubt.
func (c *Clock) mayFollow(machine time.Time, opponent Reading) bool {
	if !opponent.Below {
		return true
	}
	if c.doubt.Offset < 0 {
		return true // the machine's clock is behind the expected time, as after a dead battery
	}
	return opponent.Time.Before(machine) // the time stays earlier than the machine's own clock
}

// hasJumped reports whether the machine's clock has jumped away from a time that it shared with opponent. All
// of these must be true:
//   - The expected time came from this machine's own clock.
//   - The expected time still agrees with opponent.
//   - The machine's clock is more than maxDrift away from it. A smaller offset is no proof of a jump: this
//     machine may have been off for that long, while the opponent's clock has drifted back by as much.
//
// The caller must hold c.mu, and the clock must be in doubt.
func (c *Clock) hasJumped(opponent Reading) bool {
	return !c.isBorrowed && timesAgree(opponent.Time, c.expected) && c.doubt.Offset.Abs() > maxDrift
}

// isConfirmedElsewhere reports whether an agent at another location has the same time as reading. The members
// of one group are often wrong together. So only agents in a group below count, since only they are known to
// be at another location.
func isConfirmedElsewhere(reading Reading, readings []Reading) bool {
	return slices.ContainsFunc(readings, func(r Reading) bool {
		elsewhere := r.Below && r.Site != reading.Site
		return elsewhere && !r.Doubted && timesAgree(r.Time, reading.Time)
	})
}

// offsetsAgree reports whether two offsets differ by at most Tolerance.
func offsetsAgree(a, b time.Duration) bool { return (a - b).Abs() <= Tolerance }

// timesAgree reports whether two times differ by at most Tolerance.
func timesAgree(a, b time.Time) bool { return a.Sub(b).Abs() <= Tolerance }
