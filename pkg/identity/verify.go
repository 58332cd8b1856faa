package identity

import (
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

// innermost returns the innermost error that err wraps. It recovers the reason that crypto/x509 gave from the
// two layers that x509svid puts around it.
func innermost(err error) error {
	for {
		inner := errors.Unwrap(err)
		if inner == nil {
			return err
		}
		err = inner
	}
}

// verificationTime returns the time at which a certificate is verified. That is the current time of e, with
// two exceptions for a clock that has jumped (see package internal/clock).
func verificationTime(e *env.Env, cert *x509.Certificate) time.Time {
	now := e.Now()

	// Believed is the latest time that the agent has accepted as true. A certificate that had expired by then
	// stays expired, even if the clock goes back.
	if believed := e.Believed(); believed.After(cert.NotAfter) && believed.After(now) {
		return believed
	}

	// While the agent distrusts the machine's clock, its own time may lag behind the true time. So a
	// certificate that seems not to be valid yet is verified at its NotBefore.
	if now.Before(cert.NotBefore) && e.ClockDoubt() != nil {
		return cert.NotBefore
	}
	return now
}

// checkTimes returns an error that wraps ErrExpired or ErrNotYetValid if a certificate is not valid at now.
func checkTimes(cert *x509.Certificate, now time.Time) error {
	switch {
	case now.After(cert.NotAfter):
		return fmt.Errorf("%w: it ended at %s, now is %s; issue a new one", ErrExpired,
			cert.NotAfter.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	case now.Before(cert.NotBefore):
		return fmt.Errorf("%w: it begins at %s, now is %s; check this machine's clock", ErrNotYetValid,
			cert.NotBefore.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return nil
}
