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

// LastKnown returns what an agent goes by if it has stored no time: when a database was last written, or when its certificate
// was issued. It returns zero if the machine's time must do. id may be nil.
func LastKnown(cfg *config.Config, id *identity.Source, machine time.Time) (last time.Time) {
	for _, name := range []string{"raft/raft.db", "store/meta.db", "store/cache.db"} {
		if info, err := os.Stat(filepath.Join(cfg.DataDir, name)); err == nil && info.ModTime().After(last) {
			last = info.ModTime()
		}
	}
	if id == nil {
		return last
	}
	cert := id.Certificate().Leaf
	// A new headquarters has nobody to ask, and is often started long after its certificate was issued.
	if last.IsZero() && cfg.Headquarters() && machine.After(cert.NotBefore) && machine.Before(cert.NotAfter) {
		return last
	}
	signed := validity.SignedAt(cert, identity.IssuedAt(cert))
	if last.Before(signed.Add(-clock.Tolerance)) {
		return signed
	}
	return last
}
