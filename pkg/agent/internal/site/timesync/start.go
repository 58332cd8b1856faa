package timesync

import (
	"os"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/auth/validity"
	"github.com/fanout-io/fanout/internal/clock"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// LastKnown returns the last known time for an agent that has not stored one. The agent compares the machine's
// clock with that time at its start. It is the time at which a database was last written, or at which the
// agent's certificate was signed if that is clearly later.
//
// It returns the zero time if the agent must rely on the machine's clock. id is nil without TLS.
func LastKnown(cfg *config.Config, id *identity.Source, machineTime time.Time) time.Time {
	written := lastDatabaseWrite(cfg.DataDir)
	if id == nil {
		return written
	}
	cert := id.Certificate().Leaf

	// A new headquarters has no other agent to ask, and is often started long after its certificate was
	// issued. So it trusts the machine's clock if the certificate is valid at that time.
	isNewHeadquarters := written.IsZero() && cfg.Headquarters()
	isCertValid := machineTime.After(cert.NotBefore) && machineTime.Before(cert.NotAfter)
	if isNewHeadquarters && isCertValid {
		return time.Time{}
	}

	signed := validity.SignedAt(cert, identity.IssuedAt(cert))
	if written.Before(signed.Add(-clock.Tolerance)) {
		return signed
	}
	return written
}

// lastDatabaseWrite returns when one of the agent's databases was last written, or the zero time if it has none.
func lastDatabaseWrite(dataDir string) (last time.Time) {
	for _, name := range []string{"raft/raft.db", "store/meta.db", "store/cache.db"} {
		if info, err := os.Stat(filepath.Join(dataDir, name)); err == nil && info.ModTime().After(last) {
			last = info.ModTime()
		}
	}
	return last
}
