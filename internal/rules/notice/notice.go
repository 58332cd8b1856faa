// Package notice decides when to warn people that something is running out: the validity of a certificate, a
// key or an account, or the space on a disk.
package notice

import "time"

// Level is the urgency of a warning. It rises as the end comes closer.
type Level int

// These are the levels, in rising order of urgency.
const (
	None  Level = iota // No warning is needed.
	Early              // There is still time to plan the fix.
	Due                // Somebody must act now.
	Over               // The validity has ended, or the disk is full.
)

// Kind is a kind of credential that expires. Sites send these values in their reports.
type Kind string

// These are the kinds of credentials.
const (
	Fabric     Kind = "fabric"      // the certificate of a site, a person or a pipeline
	HTTP       Kind = "http"        // the certificate in http.tls
	Registry   Kind = "registry"    // the certificate in registry.tls
	Account    Kind = "account"     // the agent's robot account in Harbor
	Authority  Kind = "authority"   // the certificate of the fabric's CA
	SigningKey Kind = "signing-key" // the key with which headquarters signs its records
)

const (
	day = 24 * time.Hour
	// duePeriod is how long before its expiry a credential reaches the level Due.
	duePeriod = 14 * day
)

// earlyPeriods has longer warning periods for the kinds whose renewal needs an offline key, a change on all
// machines, or another team.
var earlyPeriods = map[Kind]time.Duration{Account: 30 * day, Authority: 60 * day, SigningKey: 60 * day}

// Period returns how long before the expiry of a credential the warnings begin. That is at most a quarter of
// its lifetime, since short-lived credentials are renewed shortly before they expire. lifetime is 0 if it is
// unknown.
func (k Kind) Period(lifetime time.Duration) time.Duration {
	period := max(earlyPeriods[k], duePeriod)
	if lifetime > 0 {
		return min(period, lifetime/4)
	}
	return period
}

// Level returns the level of a credential that expires after the duration remaining. lifetime is its whole
// period of validity, or 0 if that is unknown.
func (k Kind) Level(remaining, lifetime time.Duration) Level {
	switch {
	case remaining <= 0:
		return Over
	case remaining >= k.Period(lifetime):
		return None
	case remaining >= duePeriod:
		return Early
	}
	return Due
}

// AccountLifetime returns the lifetime of a robot account, given its duration in days according to Harbor, and
// the time remaining until it expires. If more time remains than that duration, the duration can't be the
// lifetime, and AccountLifetime returns 0 for unknown.
func AccountLifetime(days int64, remaining time.Duration) time.Duration {
	const clockTolerance = time.Hour // The clocks of Harbor and of the agent may differ.

	lifetime := time.Duration(days) * day
	if lifetime > 0 && remaining < lifetime+clockTolerance {
		return lifetime
	}
	return 0
}
