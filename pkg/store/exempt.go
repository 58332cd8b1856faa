package store

import "fmt"

// A blob is exempt if it does not count towards the limit of the spool. That is meant for a blob whose file will move
// out of the spool (see move.go), and whose space on the disk the caller has claimed. An exempt blob may be larger than
// the whole spool.
//
// A blob stays exempt when its claim ends, so that a later attempt can continue it. The spool never evicts it, and the
// caller must remove it if nobody needs it any more. The exemption is not stored: Open makes all unfinished blobs exempt,
// and those that are larger than the spool. The caller ends the exemption of those that nobody claims again.

// Exempt makes a blob exempt that is already in the spool. A blob that Config.Claimed reports is exempt from the start.
func (sp *Spool) Exempt(digest string) {
	k, err := parseDigest(digest)
	if err != nil {
		return
	}

	sp.mu.Lock()
	defer sp.mu.Unlock()
	if e := sp.entries[k]; e != nil {
		sp.exemptLocked(e)
	}
}

func (sp *Spool) exemptLocked(e *entry) {
	sp.used -= e.countedBytes()
	e.exempt.Store(true)
}

// EndExemption lets an exempt blob count towards the limit again, if it fits. It reports whether the blob now counts.
func (sp *Spool) EndExemption(digest string) (isCounted bool) {
	k, err := parseDigest(digest)
	if err != nil {
		return false
	}

	sp.mu.Lock()
	defer sp.mu.Unlock()
	e := sp.entries[k]
	if e == nil || e.moved {
		return false
	}

	if e.exempt.Load() && sp.used+e.size <= sp.limit {
		e.exempt.Store(false)
		sp.used += e.size
	}
	return !e.exempt.Load()
}

// IsExempt reports whether a blob is exempt, or would be if its ingest began now.
func (sp *Spool) IsExempt(digest string) bool {
	if sp.claimed == nil {
		return false
	}
	status, _ := sp.Stat(digest) // The status is zero if the blob is not there.
	return status.Exempt || sp.claimed(digest)
}

// countedBytes returns how many bytes of the spool's limit the entry takes. The caller holds Spool.mu.
func (e *entry) countedBytes() int64 {
	if e.exempt.Load() {
		return 0
	}
	return e.size
}

// isExemptAfterRestart reports whether an entry that was found on disk may have been exempt in the last process.
func (sp *Spool) isExemptAfterRestart(e *entry) bool {
	if sp.claimed == nil {
		return false
	}
	return !e.committed || e.size > sp.limit
}

// admitRest asks Config.Admit whether the missing bytes of an exempt blob may be written. The spool has reserved the
// space of all other blobs itself.
func (e *entry) admitRest() error {
	if !e.exempt.Load() || e.spool.admit == nil {
		return nil
	}

	missing := e.size - e.status().Received
	if err := e.spool.admit(e.digest(), missing); err != nil {
		return fmt.Errorf("finding space for %s: %w", e.digest(), err)
	}
	return nil
}
