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
	markFile = "verified"
	// markStep is how many revisions the mark rises before it is written again.
	markStep = 1000
)

// verifiedMark is the revision up to which this member has found no record that needs replacing. It saves keepSigned from
// verifying the whole catalog after each reconnect and restart. No site relies on it: CheckRecord verifies each record
// before it is applied. So the file is not synced, and without it the mark is zero.
type verifiedMark struct {
	path string
	step uint64 // see markStep
	log  *slog.Logger

	mu              sync.Mutex
	current, stored markState
	failing         bool // the last write has failed
}

type markState struct {
	// Basis names the keys and the epochs for which the mark holds.
	Basis    string `json:"basis"`
	Revision uint64 `json:"revision"`
	// failures counts the records that did not verify, so that a pass notices those that it has not seen.
	failures uint64
}

func (m *verifiedMark) load(path string, step int, log *slog.Logger) {
	m.path = path
	m.step = uint64(step)
	m.log = log
	if data, err := os.ReadFile(path); err != nil || json.Unmarshal(data, &m.current) != nil {
		m.current = markState{}
	}
	m.stored = m.current
}

// set changes the mark. m.mu is held.
func (m *verifiedMark) set(state markState) {
	m.current = state
	if state.Basis == m.stored.Basis && m.stored.Revision <= state.Revision && state.Revision < m.stored.Revision+m.step {
		return
	}
	data, _ := json.Marshal(state) // a string and a number
	err := os.WriteFile(m.path, data, 0o600)
	if err == nil {
		m.stored = state
	} else if !m.failing {
		m.log.Warn("storing which records are verified failed; a restart verifies them again", "error", err)
	}
	m.failing = err != nil
}

// raise moves the mark, unless it has changed since it was read as from, and reports whether it has not.
func (m *verifiedMark) raise(from markState, revision uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.current != from {
		return false
	}
	from.Revision = max(from.Revision, revision)
	m.set(from)
	return true
}

// currentMark returns the mark. Other keys or another epoch reset it.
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

// noteUnverified lowers the mark below a record of the catalog that does not verify, so that the record is requested again.
func (s *trustState) noteUnverified(rec *catalogv1.Record) {
	s.mark.mu.Lock()
	defer s.mark.mu.Unlock()
	state := s.mark.current
	state.failures++
	if rec.GetRevision() <= state.Revision && state.Revision > 0 {
		state.Revision = max(rec.GetRevision(), 1) - 1
		defer s.recheck.Notify()
	}
	s.mark.set(state)
}

// checkImported checks the records of an import that are older than what the group had reached before, since keepSigned may
// have passed their revisions.
func (s *trustState) checkImported(records []*catalogv1.Record, reached uint64, snap *catalog.Snapshot) {
	if document, _ := s.keysAndNewest(); document == nil {
		return
	}
	for _, rec := range records {
		if rec.GetRevision() <= reached && s.checkRecord(rec, snap) != nil {
			s.noteUnverified(rec)
		}
	}
}
