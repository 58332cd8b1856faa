// Package validity decides when a certificate becomes valid, and how long the certificates of a new fabric
// last.
//
// A certificate is backdated: it becomes valid some time before it is signed, so that machines whose clocks
// are behind accept a renewed certificate at once. This margin is a hundredth of the lifetime, within fixed
// limits.
//
// The margin can't be one large constant. Agents of all versions, and the alerts, count the margin as a part of
// the lifetime. With a large margin, a short-lived certificate would therefore be due for renewal at once.
// Revocations do not depend on the margin, because the serial number contains the time of issue.
package validity

import (
	"crypto/x509"
	"time"

	"github.com/fanout-io/fanout/internal/clock"
)

// NewFabricLifetime is the lifetime of sites' certificates that "fanoutctl init" writes to the configuration.
// Agents of all versions renew a certificate while at least 4/15 of its lifetime is left. So if headquarters
// fails, the certificate of each site is still valid for 32 days or more.
const NewFabricLifetime = 120 * 24 * time.Hour

// maxMargin is the upper limit of the margin. It is large enough for a clock that was set in the wrong time
// zone.
const maxMargin = 24 * time.Hour

// margin returns by how much a certificate with this lifetime is backdated.
func margin(lifetime time.Duration) time.Duration {
	return min(max(lifetime/100, clock.Tolerance), maxMargin)
}

// Start returns the NotBefore time for a certificate that is signed at now and expires at end.
func Start(now, end time.Time) time.Time { return now.Add(-margin(end.Sub(now))) }

// SignedAt returns when a certificate was signed, or an earlier time if the exact time is unknown.
//
// issued is the time in the certificate's serial number. A renewed certificate inherits that time from its
// predecessor, so issued is the time of signing only if it lies within the margin after NotBefore. Otherwise
// the result is the earliest possible time: NotBefore plus the smallest margin, clock.Tolerance.
func SignedAt(c *x509.Certificate, issued time.Time) time.Time {
	earliest := c.NotBefore.Add(clock.Tolerance)
	latest := c.NotBefore.Add(margin(c.NotAfter.Sub(c.NotBefore)) + time.Second) // certificates have whole seconds
	if issued.Before(earliest) || issued.After(latest) {
		return earliest
	}
	return issued
}
