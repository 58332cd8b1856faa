package tree

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file verifies what a group receives from its parent: records, and the access table, which has the roles
// and grants. It uses two things that headquarters announces: the list of signing keys (a trust.Document), and
// the "newest revision" (a trust.Newest). That is a signed statement of the epoch and the revision that
// headquarters has reached, with the earlier epochs that it continues. The statement expires, so it also
// reveals a parent that holds back records.

// CheckRecord returns nil if this site may apply a record of its group's catalog. Otherwise the error wraps
// trust.ErrUnsigned or trust.ErrForged. The caller must pass the record exactly as it is in the catalog.
// Nothing is checked at headquarters, or at a site without root keys.
//
// A failed check has a side effect: if this member leads, it requests the record from the parent again. That
// also happens for an unsigned record that the configuration allows.
func (n *Node) CheckRecord(rec *catalogv1.Record) error {
	if rec == nil || n.cfg.isHeadquarters() || !n.trust.hasRootKeys() {
		return nil
	}

	err := n.trust.checkRecord(rec, n.Catalog())
	if err != nil {
		n.trust.noteUnverified(rec)
	}
	return n.trust.tolerateUnsigned(err)
}

// tolerateUnsigned returns nil if err is trust.ErrUnsigned and the configuration allows unsigned content.
// Otherwise it returns err.
func (s *trustState) tolerateUnsigned(err error) error {
	if !s.cfg.Trust.Signed && errors.Is(err, trust.ErrUnsigned) {
		return nil
	}
	return err
}

// keysAndNewest returns the list of signing keys and the newest revision of headquarters. Each is nil if this
// member has not received it.
func (s *trustState) keysAndNewest() (*trust.Document, *trust.Newest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signingKeys, s.newest
}

// checkRecord verifies that headquarters signed a record for this group, and that the record belongs to the
// history of the current catalog. A record that a restore has discarded does not.
func (s *trustState) checkRecord(rec *catalogv1.Record, snap *catalog.Snapshot) error {
	keys, newest := s.keysAndNewest()
	if err := s.verifySignature(rec, keys); err != nil {
		return err
	}

	// The record's revision must be part of the history that headquarters has announced.
	epoch := rec.GetSignature().GetEpoch()
	if !isInHistory(newest, snap, epoch, rec.GetRevision()) {
		return fmt.Errorf("%w: it belongs to an earlier history, epoch %.40q", trust.ErrForged, epoch)
	}
	return nil
}

// verifySignature verifies the signature of a record with a list of keys. It caches a success, which counts
// until that list is replaced or expires.
func (s *trustState) verifySignature(rec *catalogv1.Record, keys *trust.Document) error {
	now := s.cfg.Env.Now()
	wire, err := proto.Marshal(rec)
	if err != nil {
		return fmt.Errorf("%w: %w", trust.ErrForged, err)
	}

	id := sha256.Sum256(wire)
	verifiedWith, isCached := s.verified.Get(id)
	if isCached && verifiedWith == keys && !now.After(keys.Ends) {
		return nil
	}

	if err := keys.VerifyRecord(rec, s.cfg.Group, now); err != nil {
		return err
	}
	s.verified.Add(id, keys)
	return nil
}

// isInHistory reports whether a revision of an epoch is part of the history that headquarters has announced in
// newest.
func isInHistory(newest *trust.Newest, snap *catalog.Snapshot, epoch string, revision uint64) bool {
	if valid, known := newest.Has(epoch, revision); known {
		return valid
	}

	// Headquarters does not list the epoch, so use the group's own history. A group may stay in such an epoch
	// until an operator accepts the new one. own serves only for this lookup, so it needs no times.
	own := trust.NewestOf(snap.Position(), snap.Ancestors(), time.Time{} /* at */, 0 /* validFor */)
	valid, _ := own.Has(epoch, revision)
	return valid
}

// checkAccess verifies that headquarters signed an access table, and that the table is not from an earlier
// epoch.
func (s *trustState) checkAccess(table *catalogv1.Access) error {
	keys, newest := s.keysAndNewest()
	if err := keys.VerifyAccess(table, s.cfg.Env.Now()); err != nil {
		return err
	}

	// Refuse a table from an earlier epoch. A table has no revision, so ask Has for the highest possible
	// revision, which only the current epoch contains. An epoch that headquarters does not list at all is
	// accepted.
	if valid, known := newest.Has(table.GetEpoch(), math.MaxUint64); known && !valid {
		return fmt.Errorf("%w: it belongs to an earlier history, epoch %.40q", trust.ErrForged, table.GetEpoch())
	}
	return nil
}

// checkReceivedAccess returns an error if this group must not replace its stored access table with the
// received one.
func (s *trustState) checkReceivedAccess(received, stored *catalogv1.Access) error {
	if !s.hasRootKeys() {
		return nil
	}

	// Refuse a table from which the settings for groups were removed on the way. Those settings have their own
	// signature. Once headquarters has had settings, it sends that signature for the rest of the epoch, even
	// for empty settings.
	hadSignedSettings := len(stored.GetGroupConfigs()) > 0 && stored.GetSignature() != nil
	omitsSettings := received.GetSignature() != nil && len(received.GetSignature().GetGroupConfigs()) == 0
	if hadSignedSettings && omitsSettings && received.GetEpoch() == stored.GetEpoch() {
		return fmt.Errorf("%w: the settings of groups were left out", trust.ErrForged)
	}

	return s.tolerateUnsigned(s.checkAccess(received))
}

// addsValidSignature reports whether the received access table is the same version as the stored one, but has
// a valid signature that the stored one lacks.
func (s *trustState) addsValidSignature(received, stored *catalogv1.Access) bool {
	if stored == nil {
		return false
	}

	return isSameVersion(received, stored) && s.checkAccess(stored) != nil && s.checkAccess(received) == nil
}

// detectWithholding returns an explanation if the parent seems to hold back what headquarters sends. There are
// two signs of that: the signed newest revision has expired, or the group has not reached an announced
// revision within the time for which its signature was valid. attachedAt is when the group connected to
// parent, and is zero if that is not known.
//
// It returns "" if there is no such sign, if headquarters does not sign, if this member has no root keys, or
// if parent is empty because the group has none now.
//
// It updates s.awaited, so the second sign appears only over repeated calls.
func (s *trustState) detectWithholding(snap *catalog.Snapshot, parent string, attachedAt, now time.Time) string {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.hasRootKeys() || s.newest == nil || parent == "" {
		return ""
	}
	validity := s.cfg.Timeouts.Newest
	if now.Sub(attachedAt) < validity/renewalsPerValidity {
		return "" // the group has only just attached
	}

	// First sign: the signed newest revision has expired.
	if now.After(s.newest.Ends) {
		return fmt.Sprintf("withheld: %s has passed on nothing that headquarters signed since %s; check the agents of "+
			"%s, the signing key at headquarters, and the clocks", parent, s.newest.At.Format(time.RFC3339), parent)
	}

	// Second sign: the group has not reached s.awaited, an earlier announced revision, in time. Once the group
	// no longer waits for that revision, the newest one takes its place.
	if !isWaitingFor(snap, s.awaited) {
		s.awaited = s.newest
		return ""
	}

	if now.Sub(s.awaited.At) < validity {
		return ""
	}
	return fmt.Sprintf("withheld: %s has not passed on revision %d, which headquarters signed on %s; check the agents "+
		"of %s", parent, s.awaited.Revision, s.awaited.At.Format(time.RFC3339), parent)
}

// isWaitingFor reports whether a group still waits for its parent to send an announced revision. awaited may be
// nil.
func isWaitingFor(snap *catalog.Snapshot, awaited *trust.Newest) bool {
	// During a resync, a transfer of the whole catalog, the parent is already sending what the group lacks.
	if awaited == nil || snap.Resyncing() != "" {
		return false
	}
	reached := snap.Reached()
	return reached.GetEpoch() == awaited.Epoch && reached.GetRevision() < awaited.Revision
}

// Withheld returns an explanation if the group is attached, but its parent holds back new records from
// headquarters. It returns "" if the parent does not, or if this member can't tell.
func (n *Node) Withheld() string {
	roster := n.currentRoster()
	if roster.GetCutOff() != nil {
		return "" // a broken link to headquarters is already reported as such
	}

	// The leader has the state of the link itself. The other members have only the roster, in which the leader
	// reports it.
	parent := roster.GetParent()
	attachedAt := time.Time{}
	if l := n.leadership.Load(); l != nil {
		parent, attachedAt = l.attach.followedParent()
	}
	return n.trust.detectWithholding(n.Catalog(), parent, attachedAt, n.cfg.Env.Now())
}

// followedParent returns the parent from which the group expects records, and when the group attached. parent
// is empty if the group is detached, or does not follow the parent's epoch.
func (a *attachClient) followedParent() (parent string, attachedAt time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.foreignEpoch != "" {
		return "", a.attachedAt
	}
	return a.group, a.attachedAt
}

// TrustStatus describes the signing keys of headquarters that a member has.
type TrustStatus struct {
	// Version is the version of the signed list of signing keys. It is 0 if headquarters does not sign.
	Version uint64
	// Ends is when that list expires.
	Ends time.Time
	// Err is the error of the last attempt to adopt, use or store the keys and the signed newest revision. It
	// is nil if that attempt succeeded.
	Err error
}

// TrustStatus returns the status of the signing keys of headquarters at this member.
func (n *Node) TrustStatus() TrustStatus {
	n.trust.mu.Lock()
	defer n.trust.mu.Unlock()

	st := TrustStatus{Err: n.trust.err}
	if d := n.trust.signingKeys; d != nil {
		st.Version = d.Version
		st.Ends = d.Ends
	}
	return st
}

// logRefusedAccess logs why an access table is not used. It does not repeat the same reason, since every
// heartbeat brings the table again.
func (s *trustState) logRefusedAccess(log *slog.Logger, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if why := err.Error(); why != s.accessRefusal {
		s.accessRefusal = why
		log.Warn("who may do what, as the parent reported it, is not used", "error", err)
	}
}
