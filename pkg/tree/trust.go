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

// Trust configures the signatures of headquarters.
type Trust struct {
	// Roots are the public root keys. None: this member verifies nothing, and passes signatures on.
	Roots []ed25519.PublicKey
	// Signed: records and access tables without a valid signature are refused. Otherwise only wrong ones are.
	Signed bool
	// Signing returns the signing key and the signed list that names it. The root of headquarters calls it
	// about once a minute, so that the key can be replaced at runtime. Nil: headquarters signs nothing.
	Signing func() (*trust.Signer, []byte, error)
	// Replaced is called by the root of headquarters before it uses another list of signing keys from Signing: once for
	// each list, also if it restarts or another member becomes the root. Nil: it is not called. It must not call the node.
	Replaced func(*trust.Signer, *trust.Document)
}

const (
	// maxSignatures bounds the signatures that headquarters keeps, since it sends most records to many children, and
	// the records that a site remembers as verified.
	maxSignatures = 1 << 15
	trustFile     = "trust"
)

// trustState is what a member knows of the keys of headquarters. Heartbeats and rosters bring it, so every
// member has it, and can become the root. It is stored, since a site must not go back to older keys, and must
// verify while its parent is away.
type trustState struct {
	cfg        *Config
	signatures lru.Cache[signatureCacheKey, *catalogv1.Signature]
	// verified has the keys with which a record was verified, by the hash of the record.
	verified lru.Cache[[sha256.Size]byte, *trust.Document]
	mark     verifiedMark
	// recheck notifies of other signing keys, and of a lower mark.
	recheck notify.Notifier

	mu        sync.Mutex
	announced *treev1.Trust   // as it is passed on; nil: headquarters does not sign
	document  *trust.Document // in told
	newest    *trust.Newest   // in told
	// awaited is a newest revision that this group had not reached when it was told; nil: none.
	awaited *trust.Newest
	// err is why the last keys that were told or configured can't be used.
	err error
	// accessRefusal is why the last table of who may do what was refused; "" if it was not.
	accessRefusal string

	signer      *trust.Signer // at the root of headquarters
	lastRenewal time.Time     // when Config.Trust.Signing was last called
}

func newTrustState(cfg *Config, log *slog.Logger) *trustState {
	s := &trustState{
		cfg:        cfg,
		signatures: lru.New[signatureCacheKey, *catalogv1.Signature](maxSignatures),
		verified:   lru.New[[sha256.Size]byte, *trust.Document](maxSignatures),
	}
	s.mark.load(filepath.Join(cfg.DataDir, "raft", markFile), env.Bound(cfg.Env, markStep), log)
	data, err := os.ReadFile(s.path())
	if err != nil {
		return s // the parent tells it again
	}
	t := &treev1.Trust{}
	if err := proto.Unmarshal(data, t); err == nil {
		s.receive(t)
		s.err = nil
	}
	return s
}

func (s *trustState) path() string { return filepath.Join(s.cfg.DataDir, "raft", trustFile) }

// current returns what the members and the groups below are told.
func (s *trustState) current() *treev1.Trust {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.announced
}

// receive takes over the keys and the newest revision of headquarters from the parent or from this group's root.
// Older or invalid ones change nothing. Without root keys everything is taken over, since only the groups below
// can judge it.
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

func (s *trustState) adoptLocked(received *treev1.Trust) error {
	document := s.document
	signed := s.announced.GetDocument()
	if !bytes.Equal(received.Document, signed) {
		opened, err := trust.OpenDocument(s.cfg.Trust.Roots, received.Document)
		if err != nil {
			return err
		}
		if document == nil || opened.Version > document.Version || len(s.cfg.Trust.Roots) == 0 {
			document = opened
			signed = received.Document
		}
	}
	newest, err := document.OpenNewest(received.Newest, s.cfg.Env.Now())
	announced := &treev1.Trust{Document: signed, Newest: received.Newest}
	if err != nil || isOlder(newest, s.newest) && len(s.cfg.Trust.Roots) > 0 {
		newest = s.newest
		announced.Newest = s.announced.GetNewest()
	}
	if proto.Equal(announced, s.announced) {
		return err
	}
	if document != s.document {
		defer s.recheck.Notify()
	}
	s.document = document
	s.newest = newest
	s.announced = announced
	return errors.Join(err, s.store())
}

// isOlder reports whether a signed revision is older than a known one. The clocks of two headquarters do not count.
func isOlder(received, known *trust.Newest) bool {
	if known == nil || isSuccessorOf(received, known.Epoch) {
		return false
	}
	return received.At.Before(known.At)
}

// store writes what this member knows. s.mu is held.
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

// renew signs the newest revision of headquarters again, if it is time to. It also reads the signing key again.
func (s *trustState) renew(snap *catalog.Snapshot) {
	if s.cfg.Trust.Signing == nil || snap.Position().GetEpoch() == "" {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.cfg.Env.Now()
	interval := s.cfg.Timeouts.Newest / 10
	isUpToDate := s.signer != nil && s.newest != nil && s.newest.Epoch == snap.Position().GetEpoch() &&
		s.newest.Succession == successionOf(snap)
	if now.Sub(s.lastRenewal).Abs() < interval && (isUpToDate || s.err != nil) {
		return
	}
	s.lastRenewal = now
	s.err = s.signNewest(snap, now)
}

func (s *trustState) signNewest(snap *catalog.Snapshot, now time.Time) error {
	signer, signed, err := s.cfg.Trust.Signing()
	if err != nil {
		return fmt.Errorf("reading trust.key: %w", err)
	}
	document, err := trust.OpenDocument(s.cfg.Trust.Roots, signed)
	if err != nil {
		return fmt.Errorf("trust.key: %w", err)
	}
	isNewerList := s.document == nil || s.document.Version < document.Version
	if !isNewerList {
		document = s.document
		signed = s.announced.GetDocument() // another member may have a newer file
	}
	if !document.Names(signer.ID()) {
		s.signer = nil
		return fmt.Errorf("trust.key: key %s is no longer valid: copy the file from another member", signer.ID())
	}
	newest := trust.NewestOf(snap.Position(), snap.Ancestors(), now, s.cfg.Timeouts.Newest)
	newest.Succession, newest.Replaces = successionOf(snap), snap.Recovery().GetReplaces()
	data, err := newest.Sign(signer)
	if err != nil {
		return err
	}
	if isNewerList && s.cfg.Trust.Replaced != nil {
		s.cfg.Trust.Replaced(signer, document)
	}
	s.signer = signer
	s.document = document
	s.newest = newest
	s.announced = &treev1.Trust{Document: signed, Newest: data}
	return s.store()
}

// successionOf returns the number that a headquarters signs. It is 0 until its restore is finished.
func successionOf(snap *catalog.Snapshot) uint32 {
	if recovery.IsPending(snap.Recovery()) {
		return 0
	}
	return snap.Recovery().GetSuccession()
}

// signatureCacheKey identifies a signature. Only records with releases are signed for each child.
type signatureCacheKey struct {
	signerID, epoch, child string
	ref                    catalog.Ref
	revision               uint64
}

// signRecords returns records with the signatures of headquarters, as a child receives them. Elsewhere, and
// without a signing key, they stay as they are.
func (s *trustState) signRecords(records []*catalogv1.Record, child string,
	snap *catalog.Snapshot) []*catalogv1.Record {
	signer := s.signingKey(snap)
	if signer == nil {
		return records
	}
	epoch := snap.Position().GetEpoch()
	out := make([]*catalogv1.Record, len(records))
	for i, rec := range records {
		key := signatureCacheKey{signerID: signer.ID(), epoch: epoch, ref: catalog.RefOf(rec), revision: rec.GetRevision()}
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

// signAccess returns the access table with the signature of headquarters.
func (s *trustState) signAccess(table *catalogv1.Access, snap *catalog.Snapshot) *catalogv1.Access {
	signer := s.signingKey(snap)
	if signer == nil || table == nil {
		return table
	}
	table = proto.CloneOf(table)
	table.Signature = signer.SignAccess(table)
	return table
}

func (s *trustState) signingKey(snap *catalog.Snapshot) *trust.Signer {
	s.renew(snap)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.signer
}
