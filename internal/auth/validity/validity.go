// Package validity decides when a certificate begins, and how long those of a new fabric last.
//
// A certificate begins before it is signed, so that a renewal locks out no machine whose clock is behind. The margin is a
// hundredth of the lifetime. It can't be one large constant: agents of all versions, and the alerts, take the whole
// validity for the lifetime, and would find a short certificate due for renewal at once. Revocations do not depend on
// the margin, because the serial number has the time of issue.
package validity

import (
	"crypto/x509"
	"time"

	"github.com/fanout-io/fanout/internal/clock"
)

// NewFabricLifetime is the lifetime of sites' certificates that init writes to the configuration. Agents of all versions renew
// while at least 4/15 of the lifetime are left. So each site has 32 days or more when headquarters fails.
const NewFabricLifetime = 120 * 24 * time.Hour

// maxMargin also covers a clock that is set in the wrong time zone.
const maxMargin = 24 * time.Hour

func margin(lifetime time.Duration) time.Duration {
	return min(max(lifetime/100, clock.Tolerance), maxMargin)
}

// Start returns the start of a certificate that is signed now.
func Start(now, end time.Time) time.Time { return now.Add(-margin(end.Sub(now))) }

// SignedAt returns when a certificate was signed, or an earlier time if that is not known. issued is the time in its
// serial number. A renewal inherits that time, so it counts only if it is within the margin.
func SignedAt(c *x509.Certificate, issued time.Time) time.Time {
	earliest := c.NotBefore.Add(clock.Tolerance)
	latest := c.NotBefore.Add(margin(c.NotAfter.Sub(c.NotBefore)) + time.Second) // certificates have whole seconds
	if issued.Before(earliest) || issued.After(latest) {
		return earliest
	}
	return issued
}
