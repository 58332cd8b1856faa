package tree

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"sync"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// markFile is the name of the file in the raft directory that stores the verifiedMark.
	markFile = "verified"
	// markStep is by how many revisions the mark must rise before the file is written again.
	markStep = 1000
)

// verifiedMark is the revision up to which all records of the catalog have a signature that this member has
// verified. The leader looks for records that it can't verify, and requests them from its parent again. With
// the mark, it does not have to verify the whole catalog after each reconnect and restart.
//
// The mark only saves work. No site relies on it, because CheckRecord verifies each record before it is
// applied. So the file is not synced, and a missing file means that the mark is zero.
type verifiedMark struct {
	path string
	step uint64 // see markStep
	log  *slog.Logger

	mu      sync.Mutex
	current markState
	stored  markState // the content of the file
	failing bool      // whether the last write has failed
}

// markState is the value of a verifiedMark. Its exported fields are stored as JSON.
type markState struct {
	// Basis identifies what the records were verified against: the list of signing keys, the epoch of
	// headquarters, and the epoch of this group's catalog. If any of them changes, the mark starts at zero.
	Basis string `json:"basis"`
	// Revision is the revision up to which all records are verified.
	Revision uint64 `json:"revision"`
	// failures counts the records that have failed to verify. It makes each failure change the state, so that
	// raise refuses the result of any check that began before the failure.
	failures uint64
}

// load initializes the mark from the file at path. If the file is missing or damaged, the mark is zero.
func (m *verifiedMark) load(path string, step int, log *slog.Logger) {
	m.path = path
	m.step = uint64(step)
	m.log = log

	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &m.current)
	}
	if err != nil {
		m.current = markState{}
	}
	m.stored = m.current
}

// set changes the mark, and writes the file if that is worth it. The caller must hold m.mu.
func (m *verifiedMark) set(state markState) {
	m.current = state
	if !m.needsWrite(state) {
		return
	}

	data, _ := json.Marshal(state) // a string and a number can't fail
	if err := os.WriteFile(m.path, data, 0o600); err != nil {
		// Warn only about the first of a series of failures.
		if !m.failing {
			m.log.Warn("storing which records are verified failed; a restart verifies them again", "error", err)
		}
		m.failing = true
		return
	}
	m.stored = state
	m.failing = false
}

// needsWrite reports whether the file must be updated for state. The caller must hold m.mu.
func (m *verifiedMark) needsWrite(state markState) bool {
	// The file must not claim more than is verified.
	if state.Basis != m.stored.Basis || state.Revision < m.stored.Revision {
		return true
	}
	// It may lag behind a little, which only costs some work after a restart.
	return state.Revision >= m.stored.Revision+m.step
}

// raise raises the mark to revision. expected is the state that the caller read before it verified the
// records. If the state has changed since then, raise does nothing and returns false.
func (m *verifiedMark) raise(expected markState, revision uint64) (accepted bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.current != expected {
		return false
	}
	raised := m.current
	raised.Revision = max(raised.Revision, revision)
	m.set(raised)
	return true
}

// currentMark returns the state of the mark. It first resets the mark to zero if the signing keys, the epoch
// of headquarters or the epoch of the catalog have changed.
func (s *trustState) currentMark(snap *catalog.Snapshot) markState {
	epoch := ""
	if _, newest := s.keysAndNewest(); newest != nil {
		epoch = newest.Epoch
	}
	basis := fmt.Sprintf("%x %s %s", sha256.Sum256(s.current().GetDocument()), epoch, snap.Position().GetEpoch())

	s.mark.mu.Lock()
	defer s.mark.mu.Unlock()
	if s.mark.current.Basis != basis {
		s.mark.set(markState{Basis: basis})
	}
	return s.mark.current
}

// noteUnverified records that a record of the catalog has failed to verify. If the mark covers the record, it
// lowers the mark below it, so that the record is requested again.
func (s *trustState) noteUnverified(rec *catalogv1.Record) {
	s.mark.mu.Lock()
	defer s.mark.mu.Unlock()

	state := s.mark.current
	state.failures++
	isCovered := state.Revision > 0 && rec.GetRevision() <= state.Revision
	if !isCovered {
		s.mark.set(state)
		return
	}

	// Lower the mark to the revision before the record, but not below 0. Then wake the leader's check.
	state.Revision = max(rec.GetRevision(), 1) - 1
	s.mark.set(state)
	s.recheck.Notify()
}

// lowerMarkForImported verifies records that were just imported from the parent, and lowers the mark for each one
// that fails.
//
// The leader's check (replaceUnverifiedRecords) reads only the records above the mark. An import may also bring
// records with old revisions, which that check would miss. So only those are verified here: the records up to
// revisionBeforeImport.
func (s *trustState) lowerMarkForImported(records []*catalogv1.Record, revisionBeforeImport uint64, snap *catalog.Snapshot) {
	if keys, _ := s.keysAndNewest(); keys == nil {
		return // nothing can be verified without the signing keys
	}

	for _, rec := range records {
		if rec.GetRevision() <= revisionBeforeImport && s.checkRecord(rec, snap) != nil {
			s.noteUnverified(rec)
		}
	}
}
