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

// set changes the mark, and writes the file unless the mark has only risen by less than m.step. The caller
// must hold m.mu.
func (m *verifiedMark) set(state markState) {
	m.current = state
	isSmallRise := m.stored.Revision <= state.Revision && state.Revision < m.stored.Revision+m.step
	if state.Basis == m.stored.Basis && isSmallRise {
		return
	}

	data, _ := json.Marshal(state) // a string and a number can't fail
	err := os.WriteFile(m.path, data, 0o600)
	if err == nil {
		m.stored = state
	} else if !m.failing {
		m.log.Warn("storing which records are verified failed; a restart verifies them again", "error", err)
	}
	m.failing = err != nil
}

// raise raises the mark to revision. expected is the state that the caller read before it verified the
// records. If the state has changed since then, raise does nothing and returns false.
func (m *verifiedMark) raise(expected markState, revision uint64) (accepted bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.current != expected {
		return false
	}
	expected.Revision = max(expected.Revision, revision)
	m.set(expected)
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
	if rec.GetRevision() <= state.Revision && state.Revision > 0 {
		// Lower the mark to the revision before the record, but not below 0.
		state.Revision = max(rec.GetRevision(), 1) - 1
		defer s.recheck.Notify()
	}
	s.mark.set(state)
}

// lowerMarkForImported verifies records that were just imported from the parent, and lowers the mark for each one
// that fails.
//
// It verifies only the records up to revisionBeforeImport, because the mark may already be above them.
// replaceUnverifiedRecords starts at the mark, so it would miss these records, but finds the newer ones.
func (s *trustState) lowerMarkForImported(records []*catalogv1.Record, revisionBeforeImport uint64, snap *catalog.Snapshot) {
	if document, _ := s.keysAndNewest(); document == nil {
		return
	}

	for _, rec := range records {
		if rec.GetRevision() <= revisionBeforeImport && s.checkRecord(rec, snap) != nil {
			s.noteUnverified(rec)
		}
	}
}
