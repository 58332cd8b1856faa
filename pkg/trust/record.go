package trust

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	recordType    = "application/vnd.fanout.record.v1"
	lifecycleType = "application/vnd.fanout.lifecycle.v1"
	accessType    = "application/vnd.fanout.access.v1"
	groupsType    = "application/vnd.fanout.group-configs.v1"
	pullType      = "application/vnd.fanout.pull-access.v1"
	// groupHashSize is the length of the hash of a group's path.
	groupHashSize = 8
)

// SignRecord signs a record as a child receives it. The groups below the child remove from the releases what
// is not below them. So the names are signed as hashes, which stay.
func (s *Signer) SignRecord(rec *catalogv1.Record, epoch string) *catalogv1.Signature {
	released := make([][]byte, len(rec.GetReleases()))
	for i, r := range rec.GetReleases() {
		released[i] = []byte{}
		for _, g := range r.GetGroups() {
			released[i] = append(released[i], groupHash(g)...)
		}
	}
	sig := s.signature(recordType, recordPayload(rec, epoch, released))
	sig.Epoch = epoch
	sig.Released = released
	if rec.GetLifecycle() != nil {
		sig.Lifecycle = s.signature(lifecycleType, lifecyclePayload(rec, sig)).Value
	}
	return sig
}

// VerifyRecord verifies what a record says to a group. ErrForged: a group above has changed it. The caller
// checks that the epoch in the signature belongs to the history of headquarters.
func (d *Document) VerifyRecord(rec *catalogv1.Record, group string, now time.Time) error {
	sig := rec.GetSignature()
	if sig == nil {
		return ErrUnsigned
	}
	err := d.verify(recordType, recordPayload(rec, sig.Epoch, sig.Released), sig.KeyId, sig.Value, now)
	if err != nil {
		return err
	}
	// An older agent above may have left the lifecycle out, but nobody may add one.
	if rec.GetLifecycle() != nil && d.verify(lifecycleType, lifecyclePayload(rec, sig), sig.KeyId, sig.Lifecycle, now) != nil {
		return fmt.Errorf("%w: its lifecycle was changed", ErrForged)
	}
	for i, r := range rec.GetReleases() { // as many as sig.Released, since the payload has both
		if slices.Contains(r.GetGroups(), group) != containsGroupHash(sig.Released[i], group) {
			return fmt.Errorf("%w: release %d of %d names other groups", ErrForged, i+1, len(rec.Releases))
		}
	}
	return nil
}

func groupHash(group string) []byte {
	sum := sha256.Sum256([]byte(group))
	return sum[:groupHashSize]
}

func containsGroupHash(hashes []byte, group string) bool {
	for want := groupHash(group); len(hashes) >= groupHashSize; hashes = hashes[groupHashSize:] {
		if bytes.Equal(hashes[:groupHashSize], want) {
			return true
		}
	}
	return false
}

// recordPayload returns everything in a record that reaches every group unchanged. Traces are left out, since
// older agents drop some of them. A further field needs a further type of payload.
func recordPayload(rec *catalogv1.Record, epoch string, released [][]byte) []byte {
	var e encoder
	e.text(epoch, rec.GetRepository(), rec.GetTag(), rec.GetPublishedBy(), rec.GetOrigin())
	e.number(rec.GetRevision())
	e.flag(rec.GetDeleted())
	e.descriptor(rec.GetTarget())
	e.descriptors(rec.GetReferrers())
	e.list(rec.GetHistory())
	e.time(rec.GetPublishedAt())
	e.time(rec.GetPushedAt())
	e.bytes(rec.GetSum())
	e.duration(rec.GetMaxFreeze())
	e.number(uint64(len(rec.GetReleases())))
	for _, r := range rec.GetReleases() {
		e.flag(r.GetTarget() != nil)
		e.descriptor(r.GetTarget())
		e.descriptors(r.GetReferrers())
		e.text(r.GetRollout())
	}
	e.number(uint64(len(released)))
	for _, hashes := range released {
		e.bytes(hashes)
	}
	return e.Bytes()
}

// lifecyclePayload returns the lifecycle of a record. The signature of the rest binds it to that record.
func lifecyclePayload(rec *catalogv1.Record, sig *catalogv1.Signature) []byte {
	var e encoder
	lifecycle := rec.GetLifecycle()
	e.bytes(sig.GetValue())
	e.time(lifecycle.GetOrderedAt())
	e.time(lifecycle.GetExpiredAt())
	e.list(lifecycle.GetPurged())
	e.time(lifecycle.GetPinnedUntil())
	e.number(uint64(len(lifecycle.GetIndexes())))
	for _, index := range lifecycle.GetIndexes() {
		e.text(index.GetDigest())
		e.list(index.GetChildren())
	}
	e.time(lifecycle.GetUrgentUntil())
	return e.Bytes()
}

// SignAccess signs the table of who may do what.
func (s *Signer) SignAccess(table *catalogv1.Access) *catalogv1.Signature {
	sig := s.signature(accessType, accessPayload(table))
	sig.GroupConfigs = s.signature(groupsType, partPayload(table.GetGroupConfigs(), sig)).Value
	if len(table.GetPull()) > 0 {
		sig.Pull = s.signature(pullType, partPayload(table.GetPull(), sig)).Value
	}
	return sig
}

// VerifyAccess verifies the table of who may do what.
func (d *Document) VerifyAccess(table *catalogv1.Access, now time.Time) error {
	sig := table.GetSignature()
	if err := d.verify(accessType, accessPayload(table), sig.GetKeyId(), sig.GetValue(), now); err != nil {
		return err
	}
	// An older headquarters has neither the settings of groups nor their signature.
	if len(table.GetGroupConfigs())+len(sig.GetGroupConfigs()) > 0 &&
		d.verify(groupsType, partPayload(table.GetGroupConfigs(), sig), sig.GetKeyId(), sig.GetGroupConfigs(), now) != nil {
		return fmt.Errorf("%w: the settings of groups were changed", ErrForged)
	}
	// A group that leaves out this part opens nothing: without it, no project is public and no account is valid.
	if len(table.GetPull())+len(sig.GetPull()) > 0 &&
		d.verify(pullType, partPayload(table.GetPull(), sig), sig.GetKeyId(), sig.GetPull(), now) != nil {
		return fmt.Errorf("%w: the pull accounts were changed", ErrForged)
	}
	return nil
}

// partPayload returns an encoded part of an access table. The signature of the rest binds it to that version of the table.
func partPayload(part []byte, sig *catalogv1.Signature) []byte {
	var e encoder
	e.bytes(sig.GetValue())
	e.bytes(part)
	return e.Bytes()
}

func accessPayload(table *catalogv1.Access) []byte {
	var e encoder
	e.text(table.GetEpoch(), table.GetChangedBy())
	e.number(table.GetVersion())
	e.time(table.GetChangedAt())
	e.flag(table.GetAllowSelfApproval())
	e.flag(table.GetDecided())
	e.number(uint64(len(table.GetBindings())))
	for _, b := range table.GetBindings() {
		e.text(b.GetRole())
		e.list(b.GetUsers())
		e.list(b.GetTeams())
		e.list(b.GetGroups())
		e.list(b.GetRepositories())
	}
	e.number(uint64(len(table.GetGrants())))
	for _, g := range table.GetGrants() {
		e.list(g.GetGroups())
		e.list(g.GetRepositories())
	}
	e.number(uint64(len(table.GetRevocations())))
	for _, r := range table.GetRevocations() {
		e.text(r.GetId(), r.GetBy())
		e.time(r.GetAt())
	}
	e.bytes(table.GetAuthority().GetKey())
	e.time(table.GetAuthority().GetChangedAt())
	e.number(uint64(len(table.GetAuthority().GetTrusted())))
	for _, sum := range table.GetAuthority().GetTrusted() {
		e.bytes(sum)
	}
	return e.Bytes()
}
