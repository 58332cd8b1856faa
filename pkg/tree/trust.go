package tree

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/notify"
	"github.com/fanout-io/fanout/pkg/trust"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Trust configures the signatures with which headquarters proves that records and access tables are its own.
// The access table has the roles and grants of the fabric.
//
// A root key, which is kept offline, signs a list of signing keys (a trust.Document). Headquarters signs with
// one of those keys.
type Trust struct {
	// Roots are the public root keys. If there are none, this member verifies nothing, and only forwards the
	// signatures.
	Roots []ed25519.PublicKey
	// Signed makes this member refuse records and access tables without a valid signature. If it is false, the
	// member refuses only content that differs from what was signed. It then accepts content that has no
	// signature, or whose key is unknown or has expired.
	Signed bool
	// Signing returns the signing key and the signed list that names it. The leader of headquarters calls it
	// about once a minute, so that the key can be replaced at runtime. If it is nil, headquarters signs
	// nothing.
	Signing func() (*trust.Signer, []byte, error)
	// Replaced is called by the leader of headquarters before it uses a new list of signing keys from Signing.
	// It is called once for each list, even if the leader restarts or another member becomes the leader. It
	// must not call the Node. It may be nil.
	Replaced func(*trust.Signer, *trust.Document)
}

const (
	// maxSignatures is the size of two caches. Headquarters caches its signatures, since it sends most records
	// to many children. The other sites cache which records they have verified.
	maxSignatures = 1 << 15
	// trustFile is the name of the file in the raft directory that stores trustState.announced.
	trustFile = "trust"
	// renewalsPerValidity is how often headquarters signs its newest revision within Timeouts.Newest, the time for
	// which one signature is valid.
	renewalsPerValidity = 10
)

// trustState has a member's copy of two things that headquarters announces:
//
//   - The list of signing keys, a trust.Document.
//   - The "newest revision": a signed statement of the epoch and the revision that the catalog of headquarters
//     has reached. It expires, so a group notices when a group above holds back changes.
//
// The leader of headquarters makes them in renew. All other members get them through receive: a leader from
// its parent's heartbeats, and the other members from the roster, which is the leader's regular message to
// them. So every member has them and can become the leader. They are stored on disk, because a site must not
// go back to older keys, and must be able to verify records while its parent is away.
type trustState struct {
	cfg *Config
	// signatures caches the signatures that headquarters has made.
	signatures lru.Cache[signatureCacheKey, *catalogv1.Signature]
	// verified maps the hash of a record to the list of keys with which the record was verified.
	verified lru.Cache[[sha256.Size]byte, *trust.Document]
	// mark is the revision up to which this member has verified all records.
	mark verifiedMark
	// recheck is notified when the signing keys change, or when mark is lowered. Records must then be verified
	// again.
	recheck notify.Notifier

	// mu guards the fields below.
	mu sync.Mutex
	// announced has the keys and the newest revision in their signed form, as they are sent to the members and
	// to the groups below. It is nil if headquarters does not sign.
	announced *treev1.Trust
	// signingKeys is the list of signing keys, decoded from announced.
	signingKeys *trust.Document
	// newest is the newest revision of headquarters, decoded from announced.
	newest *trust.Newest
	// awaited is an announced revision that the group is expected to reach. detectWithholding uses it to notice a
	// parent that holds back records. It is nil at first.
	awaited *trust.Newest
	// err is the error of the last attempt to adopt or sign the keys and the newest revision, or to store
	// them. It is nil if that attempt succeeded.
	err error
	// accessRefusal is the last logged reason for refusing an access table. It is empty if none was refused.
	accessRefusal string

	// signer is the signing key. Only the leader of headquarters sets it.
	signer *trust.Signer
	// lastRenewal is when renew last called Config.Trust.Signing.
	lastRenewal time.Time
}

// newTrustState returns the state that is stored in the data directory, or an empty one if that can't be read.
func newTrustState(cfg *Config, log *slog.Logger) *trustState {
	s := &trustState{
		cfg:        cfg,
		signatures: lru.New[signatureCacheKey, *catalogv1.Signature](maxSignatures),
		verified:   lru.New[[sha256.Size]byte, *trust.Document](maxSignatures),
	}
	s.mark.load(filepath.Join(cfg.DataDir, "raft", markFile), env.Bound(cfg.Env, markStep), log)

	data, err := os.ReadFile(s.path())
	if err != nil {
		return s // the parent will send the keys again
	}

	stored := &treev1.Trust{}
	if err := proto.Unmarshal(data, stored); err == nil {
		s.receive(stored)
		s.err = nil // errors in the stored copy are not reported
	}
	return s
}

func (s *trustState) path() string { return filepath.Join(s.cfg.DataDir, "raft", trustFile) }

// current returns the signed keys and newest revision to send to the members and to the groups below. It
// returns nil if headquarters does not sign.
func (s *trustState) current() *treev1.Trust {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.announced
}

// receive adopts the keys and the newest revision of headquarters that the parent or this group's leader has
// sent. It ignores older or invalid ones. received may be nil.
//
// A member without root keys can't tell whether a list of keys is genuine. So it adopts older lists and
// revisions too, and leaves the decision to the groups below.
func (s *trustState) receive(received *treev1.Trust) {
	if received == nil {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !proto.Equal(received, s.announced) {
		s.err = s.adoptLocked(received)
	}
}

// adoptLocked adopts the list of keys and the newest revision in received, each only if it is valid and not
// older than the current one, and stores the result. The caller must hold s.mu.
func (s *trustState) adoptLocked(received *treev1.Trust) error {
	keys, signedKeys, err := s.chooseKeys(received.Document)
	if err != nil {
		return err
	}
	// An invalid revision is reported, but a new list of keys is adopted even then.
	newest, signedNewest, invalidNewest := s.chooseNewest(keys, received.Newest)

	announced := &treev1.Trust{Document: signedKeys, Newest: signedNewest}
	if proto.Equal(announced, s.announced) {
		return invalidNewest
	}

	hasNewKeys := keys != s.signingKeys
	s.signingKeys = keys
	s.newest = newest
	s.announced = announced
	storeErr := s.store()

	// The records were verified with the old keys, so they must be verified again.
	if hasNewKeys {
		s.recheck.Notify()
	}
	return errors.Join(invalidNewest, storeErr)
}

// chooseKeys returns the list of keys to use, decoded and signed: the received list if it has a higher version,
// and otherwise the current one. A member without root keys always takes the received list. The caller must
// hold s.mu.
func (s *trustState) chooseKeys(received []byte) (keys *trust.Document, signed []byte, _ error) {
	current := s.announced.GetDocument()
	if bytes.Equal(received, current) {
		return s.signingKeys, current, nil
	}

	keys, err := trust.OpenDocument(s.cfg.Trust.Roots, received)
	if err != nil {
		return nil, nil, err
	}
	if s.isNewerList(keys) || !s.hasRootKeys() {
		return keys, received, nil
	}
	return s.signingKeys, current, nil
}

// chooseNewest returns the newest revision to use, decoded and signed: the received one, unless it is invalid
// or older than the current one. If it is invalid, the current one is returned together with the error. The
// caller must hold s.mu.
func (s *trustState) chooseNewest(keys *trust.Document, received []byte) (newest *trust.Newest, signed []byte, _ error) {
	newest, err := keys.OpenNewest(received, s.cfg.Env.Now())
	if err != nil {
		return s.newest, s.announced.GetNewest(), err
	}
	if s.hasRootKeys() && isOlder(newest, s.newest) {
		return s.newest, s.announced.GetNewest(), nil
	}
	return newest, received, nil
}

// hasRootKeys reports whether this member has root keys, without which it can verify nothing.
func (s *trustState) hasRootKeys() bool { return len(s.cfg.Trust.Roots) > 0 }

// isNewerList reports whether keys has a higher version than the current list of signing keys, or is the first
// list. The caller must hold s.mu.
func (s *trustState) isNewerList(keys *trust.Document) bool {
	return s.signingKeys == nil || keys.Version > s.signingKeys.Version
}

// isOlder reports whether the received revision was signed before the known one. It returns false if known is
// nil.
//
// It also returns false if received comes from a successor: a headquarters that was restored from a backup to
// replace the signer of known. The clocks of two headquarters can't be compared.
func isOlder(received, known *trust.Newest) bool {
	if known == nil || isSuccessorOf(received, known.Epoch) {
		return false
	}
	return received.At.Before(known.At)
}

// store writes s.announced to disk. The caller must hold s.mu.
func (s *trustState) store() error {
	data, err := proto.Marshal(s.announced)
	if err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Dir(s.path()), 0o700); err != nil {
		return err
	}
	temp := s.path() + ".new"
	if err := os.WriteFile(temp, data, 0o600); err != nil {
		return err
	}
	return os.Rename(temp, s.path())
}

// renew reads the signing key and signs the newest revision of headquarters again, if that is due. It does
// nothing at a member without Config.Trust.Signing, or while the catalog has no epoch yet.
func (s *trustState) renew(snap *catalog.Snapshot) {
	if s.cfg.Trust.Signing == nil || snap.Position().GetEpoch() == "" {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.cfg.Env.Now()
	if s.isRenewalDue(snap, now) {
		s.lastRenewal = now
		s.err = s.signNewest(snap, now)
	}
}

// isRenewalDue reports whether the newest revision must be signed again. The caller must hold s.mu.
func (s *trustState) isRenewalDue(snap *catalog.Snapshot, now time.Time) bool {
	// Renew at regular intervals. Abs covers a clock that was set back.
	interval := s.cfg.Timeouts.Newest / renewalsPerValidity
	if now.Sub(s.lastRenewal).Abs() >= interval {
		return true
	}
	// A failed attempt is repeated only after the interval.
	if s.err != nil {
		return false
	}
	// Sign at once if this member has signed nothing yet, or if a restore has begun or ended since.
	if s.signer == nil || s.newest == nil {
		return true
	}
	return s.newest.Epoch != snap.Position().GetEpoch() || s.newest.Succession != successionOf(snap)
}

// signNewest reads the signing key, signs the newest revision of snap with it, and stores the result. The
// caller must hold s.mu.
func (s *trustState) signNewest(snap *catalog.Snapshot, now time.Time) error {
	signer, signedKeys, err := s.cfg.Trust.Signing()
	if err != nil {
		return fmt.Errorf("reading trust.key: %w", err)
	}
	keys, err := trust.OpenDocument(s.cfg.Trust.Roots, signedKeys)
	if err != nil {
		return fmt.Errorf("trust.key: %w", err)
	}

	// Keep the announced list of keys, unless this member's key file has a newer list. The announced list may
	// come from an earlier leader with a newer file.
	isNewerList := s.isNewerList(keys)
	if !isNewerList {
		keys = s.signingKeys
		signedKeys = s.announced.GetDocument()
	}
	if !keys.Names(signer.ID()) {
		s.signer = nil
		return fmt.Errorf("trust.key: key %s is no longer valid: copy the file from another member", signer.ID())
	}

	newest := trust.NewestOf(snap.Position(), snap.Ancestors(), now, s.cfg.Timeouts.Newest)
	newest.Succession = successionOf(snap)
	// These are the epochs of other restored headquarters that an operator has decided against.
	newest.Replaces = snap.Recovery().GetReplaces()
	signedNewest, err := newest.Sign(signer)
	if err != nil {
		return err
	}

	if isNewerList && s.cfg.Trust.Replaced != nil {
		s.cfg.Trust.Replaced(signer, keys)
	}
	s.signer = signer
	s.signingKeys = keys
	s.newest = newest
	s.announced = &treev1.Trust{Document: signedKeys, Newest: signedNewest}
	return s.store()
}

// successionOf returns the succession number that headquarters signs, which counts the finished restores that
// have led to its epoch. It returns 0 while a restore is not finished.
func successionOf(snap *catalog.Snapshot) uint32 {
	if recovery.IsPending(snap.Recovery()) {
		return 0
	}
	return snap.Recovery().GetSuccession()
}

// signatureCacheKey identifies a signature in trustState.signatures.
type signatureCacheKey struct {
	signerID string
	epoch    string
	// child is the receiving group. It is set only for a record with releases, which are the entries that give
	// some groups another image during a rollout. Each child gets only the entries of its own subtree, so such
	// a record is signed for each child.
	child    string
	ref      catalog.Ref
	revision uint64
}

// signRecords returns the records with the signatures of headquarters, for sending them to the group child.
// Below headquarters, and without a signing key, it returns them unchanged.
func (s *trustState) signRecords(records []*catalogv1.Record, child string,
	snap *catalog.Snapshot) []*catalogv1.Record {
	signer := s.signingKey(snap)
	if signer == nil {
		return records
	}

	epoch := snap.Position().GetEpoch()
	out := make([]*catalogv1.Record, len(records))
	for i, rec := range records {
		key := signatureCacheKey{
			signerID: signer.ID(),
			epoch:    epoch,
			ref:      catalog.RefOf(rec),
			revision: rec.GetRevision(),
		}
		if len(rec.GetReleases()) > 0 {
			key.child = child
		}

		sig, ok := s.signatures.Get(key)
		if !ok {
			sig = signer.SignRecord(rec, epoch)
			s.signatures.Add(key, sig)
		}
		out[i] = catalog.WithSignature(rec, sig)
	}
	return out
}

// signAccess returns a copy of the access table with the signature of headquarters. Without a signing key, it
// returns the table unchanged.
func (s *trustState) signAccess(table *catalogv1.Access, snap *catalog.Snapshot) *catalogv1.Access {
	signer := s.signingKey(snap)
	if signer == nil || table == nil {
		return table
	}
	table = proto.CloneOf(table)
	table.Signature = signer.SignAccess(table)
	return table
}

// signingKey returns the current signing key, after reading it again if that is due. It returns nil if this
// member has no valid key.
func (s *trustState) signingKey(snap *catalog.Snapshot) *trust.Signer {
	s.renew(snap)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signer
}
