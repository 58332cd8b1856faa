// Package clock decides whether the clock of a machine can be believed, and says which time it is if not.
//
// A Clock knows the last time that it believed, and how long the process has run since. While the machine's clock agrees
// with their sum, it is believed. Otherwise it is in doubt, and the sum counts. Only a time is stored. So a machine that was
// off for long is in doubt, too: that looks the same as a clock that is ahead. The doubt ends when the machine's clock
// returns, when other agents confirm it, or when a person does.
package clock

import (
	"os"
	"strings"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
)

// Tolerance is by how much two times may differ and still agree. Certificates begin at least that much too early.
const Tolerance = 5 * time.Minute

// Clock is safe for concurrent use.
type Clock struct {
	machine func() time.Time
	path    string
	stored  bool // the file had a time at the start

	mu       sync.Mutex
	time     time.Time // the result of Now, when it was last asked for
	asked    time.Time // when that was; only its monotonic reading is used
	believed time.Time
	doubt    *Doubt
}

// Doubt says why a clock is not believed. It is replaced, never modified.
type Doubt struct {
	// Offset is how far the machine's clock is ahead of Now.
	Offset time.Duration
	// RefutedBy is a site that believes another time. If it is empty, the machine's clock may be right.
	RefutedBy string
	// Corrected means that Now agrees with that site, so that others can go by it.
	Corrected bool
	// Began is for time.Since.
	Began time.Time
}

// Open returns the clock whose time is stored in a file. If that is missing or damaged, the machine's clock is believed
// until Assume.
func Open(path string, machine func() time.Time) *Clock {
	c := &Clock{machine: machine, path: path, asked: time.Now(), time: machine().Round(0)}
	text, _ := os.ReadFile(path)
	if t, err := time.Parse(time.RFC3339Nano, strings.TrimSpace(string(text))); err == nil {
		c.time, c.stored = t, true
	}
	c.believed = c.time
	return c
}

// Assume names the last time that is known to have passed. It counts only if no time was stored.
func (c *Clock) Assume(t time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.stored {
		c.time, c.asked, c.believed, c.doubt = t.Round(0), time.Now(), t.Round(0), nil
	}
}

// Save stores the time for the next start.
func (c *Clock) Save() error {
	return atomicfile.Replace(c.path, []byte(c.Now().UTC().Format(time.RFC3339Nano)+"\n"), 0o600)
}

// advance judges the machine's clock, and returns its time. The caller holds mu.
func (c *Clock) advance() time.Time {
	machine, now := c.machine(), time.Now()
	c.time, c.asked = c.time.Add(now.Sub(c.asked)), now
	switch offset := machine.Sub(c.time); {
	case offset.Abs() <= Tolerance:
		c.time, c.doubt = machine.Round(0), nil
		if c.time.After(c.believed) {
			c.believed = c.time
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
	return c.time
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
	c.time, c.believed, c.doubt = machine.Round(0), machine.Round(0), nil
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
	var against Reading
	for _, r := range readings {
		switch agrees := r.Time.Sub(machine).Abs() <= Tolerance; {
		case agrees && (!r.Doubted || c.doubt.Offset > 0 && c.doubt.RefutedBy == ""):
			votes++
		case !agrees && !r.Doubted:
			votes--
			if against.Site == "" || against.Below && (!r.Below || r.Time.Before(against.Time)) {
				against = r
			}
		}
	}
	if votes > 0 {
		c.accept(machine)
	} else if votes < 0 {
		if against.Time.After(c.time) && (!against.Below || c.doubt.Offset < 0 || against.Time.Before(machine)) {
			c.time = against.Time
		}
		offset, corrected := machine.Sub(c.time), against.Time.Sub(c.time).Abs() <= Tolerance
		if c.doubt.RefutedBy == "" || corrected != c.doubt.Corrected || (offset-c.doubt.Offset).Abs() > Tolerance {
			c.doubt = &Doubt{Offset: offset, RefutedBy: against.Site, Corrected: corrected, Began: c.doubt.Began}
		}
	}
}
