package validity

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestSignedAt(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Date(2026, 1, 1, 0, 0, 0, 999e6, time.UTC)
	for _, life := range []time.Duration{time.Minute, day, 7 * day, 365 * day} {
		end := now.Add(life)
		c := &x509.Certificate{NotBefore: Start(now, end).Truncate(time.Second), NotAfter: end.Truncate(time.Second)}
		if got := SignedAt(c, now); !got.Equal(now) {
			t.Errorf("a first certificate for %s: %s", life, got)
		}
		for _, first := range []time.Time{now.Add(-30 * day), now.Add(8 * time.Hour)} {
			if got := SignedAt(c, first); got.After(now) || got.Before(c.NotBefore) {
				t.Errorf("a renewal for %s, first issued at %s: %s", life, first, got)
			}
		}
	}
}
