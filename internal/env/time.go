package env

import (
	"cmp"
	"crypto/tls"
	"time"

	"github.com/fanout-io/fanout/internal/clock"
)

// An agent reads the time of day only here: for what it stores or tells others, and for what it compares with that.
// time.Now is for measuring how long something takes. The two must not be mixed, since they differ during a doubt.

// maxPauseInDoubt is the longest result of Pause during a doubt.
const maxPauseInDoubt = time.Minute

// WithClock returns a copy of e that judges the machine's clock, and stores the time in a file.
func (e *Env) WithClock(path string) *Env {
	withClock := *e.OrReal()
	withClock.Clock = clock.Open(path, e.Machine)
	return &withClock
}

// Now returns the time of day that the agent goes by. It can jump.
func (e *Env) Now() time.Time {
	if e == nil || e.Clock == nil {
		return e.Machine()
	}
	return e.Clock.Now()
}

// Machine returns what the clock of the machine shows, believed or not.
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

// Believed is Now for what deletes something because its time has passed. It stands still during a doubt.
func (e *Env) Believed() time.Time {
	if e == nil || e.Clock == nil {
		return e.Now()
	}
	return e.Clock.Believed()
}

// ClockDoubt returns nil while the machine's clock is believed.
func (e *Env) ClockDoubt() *clock.Doubt {
	if e == nil {
		return nil
	}
	return e.Clock.Doubt()
}

// Pause is Until for a caller that looks at the time again afterwards. The end of a doubt can make the time jump.
func (e *Env) Pause(t time.Time) time.Duration {
	d := e.Until(t)
	if e.ClockDoubt() != nil && (d <= 0 || d > maxPauseInDoubt) {
		return maxPauseInDoubt
	}
	return d
}

// Latest is Now for the start of something that must last for some time. A clock that nobody has refuted may be right.
func (e *Env) Latest() time.Time {
	if d := e.ClockDoubt(); d != nil && d.RefutedBy == "" && d.Offset > 0 {
		return e.Machine()
	}
	return e.Now()
}

// TLS returns a copy of a client's configuration that checks certificates by Now. conf may be nil.
func (e *Env) TLS(conf *tls.Config) *tls.Config {
	conf = cmp.Or(conf.Clone(), &tls.Config{MinVersion: tls.VersionTLS12})
	conf.Time = e.Now
	return conf
}
