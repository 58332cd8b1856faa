package env

import (
	"cmp"
	"crypto/tls"
	"time"

	"github.com/fanout-io/fanout/internal/clock"
)

// An agent reads the time of day only through the methods in this file. It uses them for each time that it
// stores or sends to others, and for comparisons with such times. time.Now is only for measuring how long
// something takes.
//
// The reason is that the machine's clock may be wrong. The agent believes that clock as long as it agrees with
// the expected time: the last time that the agent believed, plus how long the agent has run since. A period in
// which the two disagree is called a doubt.
//
// Without a doubt, the following methods all return the machine's time. During a doubt they return:
//
//	Now       the expected time
//	Machine   the time of the machine's clock
//	Believed  the last time before the doubt
//	Latest    the machine's time if that is ahead and may be right, and otherwise the expected time

// maxPauseInDoubt is the longest result of Pause during a doubt.
const maxPauseInDoubt = time.Minute

// WithClock returns a copy of e with a Clock, which checks the machine's clock and stores the time in the file
// at path.
func (e *Env) WithClock(path string) *Env {
	withClock := *e.OrReal()
	withClock.Clock = clock.Open(path, e.Machine)
	return &withClock
}

// Now returns the time of day that the agent uses. It is not monotonic, and can jump.
func (e *Env) Now() time.Time {
	if e == nil || e.Clock == nil {
		return e.Machine()
	}
	return e.Clock.Now()
}

// Machine returns the time of the machine's clock, whether it is believed or not.
func (e *Env) Machine() time.Time {
	if e == nil || e.MachineTime == nil {
		return time.Now()
	}
	return e.MachineTime()
}

// Since is time.Since for a time of day.
func (e *Env) Since(t time.Time) time.Duration { return e.Now().Sub(t) }

// Until is time.Until for a time of day.
func (e *Env) Until(t time.Time) time.Duration { return t.Sub(e.Now()) }

// Believed returns the latest time that was believed. It stands still during a doubt. Use it instead of Now to
// decide whether something has expired and may be deleted.
func (e *Env) Believed() time.Time {
	if e == nil || e.Clock == nil {
		return e.Now()
	}
	return e.Clock.Believed()
}

// ClockDoubt returns the current doubt about the machine's clock, or nil while that clock is believed.
func (e *Env) ClockDoubt() *clock.Doubt {
	if e == nil {
		return nil
	}
	return e.Clock.Doubt()
}

// Pause returns how long to wait for time t, for a caller that checks the time again afterwards. Normally it
// equals Until. During a doubt, the result is positive and at most maxPauseInDoubt.
func (e *Env) Pause(t time.Time) time.Duration {
	d := e.Until(t)
	if e.ClockDoubt() == nil {
		return d
	}

	// A caller that compares t with Believed still waits, although Now has passed t. It must not spin.
	if d <= 0 {
		return maxPauseInDoubt
	}
	// The time can jump when the doubt ends, so the caller must check it again soon.
	return min(d, maxPauseInDoubt)
}

// Latest returns the latest time that may be the true time. Use it instead of Now as the start of something
// that must last for a minimum time.
func (e *Env) Latest() time.Time {
	doubt := e.ClockDoubt()
	if doubt == nil {
		return e.Now()
	}

	machineIsAhead := doubt.Offset > 0
	machineMayBeRight := doubt.RefutedBy == "" // no other site has contradicted its clock
	if machineIsAhead && machineMayBeRight {
		return e.Machine()
	}
	return e.Now()
}

// TLS returns a copy of a client's TLS configuration that checks the validity of certificates against Now.
// conf may be nil.
func (e *Env) TLS(conf *tls.Config) *tls.Config {
	conf = cmp.Or(conf.Clone(), &tls.Config{MinVersion: tls.VersionTLS12})
	conf.Time = e.Now
	return conf
}
