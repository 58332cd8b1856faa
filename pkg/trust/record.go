package trust

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file signs and verifies records, and the access table, which has the roles and grants. Two optional
// parts of a record matter here:
//
//   - A "release" is an entry with which a rollout gives some groups another image than the record's target.
//   - The "lifecycle" has the data for retention and priority, such as when the tag expired or until when it is
//     urgent.

// These are the DSSE payload types of the signed parts of records and of the access table.
const (
	recordType    = "application/vnd.fanout.record.v1"
	lifecycleType = "application/vnd.fanout.lifecycle.v1"
	accessType    = "application/vnd.fanout.access.v1"
	groupsType    = "application/vnd.fanout.group-configs.v1"
	pullType      = "application/vnd.fanout.pull-access.v1"
)

// groupHashSize is the length of the hash of a group's path, in bytes.
const groupHashSize = 8

// SignRecord signs a record in the form in which a child group of headquarters receives it. epoch is the
// current epoch of the catalog.
//
// Each release of a record lists the groups that it applies to. On the way down the tree, these lists are
// reduced to the groups in each branch, so the lists themselves can't be signed. The signature instead covers
// a hash of each listed group, and carries these hashes in its field Released. The hashes reach every group
// unchanged, so each group can check whether headquarters has listed it.
func (s *Signer) SignRecord(rec *catalogv1.Record, epoch string) *catalogv1.Signature {
	groupHashes := make([][]byte, len(rec.GetReleases()))
	for i, r := range rec.GetReleases() {
		groupHashes[i] = []byte{}
		for _, g := range r.GetGroups() {
			groupHashes[i] = append(groupHashes[i], groupHash(g)...)
		}
	}

	sig := s.signature(recordType, recordPayload(rec, epoch, groupHashes))
	sig.Epoch = epoch
	sig.Released = groupHashes
	if rec.GetLifecycle() != nil {
		sig.Lifecycle = s.signature(lifecycleType, lifecyclePayload(rec, sig)).Value
	}
	return sig
}

// VerifyRecord verifies the signature of a record that the given group has received. It also verifies that
// each release lists this group if and only if headquarters listed it. An error that wraps ErrForged means
// that a group above has changed the record.
//
// The caller must check that the epoch in the signature belongs to the history of headquarters.
func (d *Document) VerifyRecord(rec *catalogv1.Record, group string, now time.Time) error {
	sig := rec.GetSignature()
	if sig == nil {
		return ErrUnsigned
	}

	err := d.verify(recordType, recordPayload(rec, sig.Epoch, sig.Released), sig.KeyId, sig.Value, now)
	if err != nil {
		return err
	}

	// Verify the separate signature of the lifecycle, so that nobody can add or change one. A missing
	// lifecycle is accepted, because an older agent above may have dropped it.
	if rec.GetLifecycle() != nil {
		if err := d.verify(lifecycleType, lifecyclePayload(rec, sig), sig.KeyId, sig.Lifecycle, now); err != nil {
			return fmt.Errorf("%w: its lifecycle was changed", ErrForged)
		}
	}

	// Check each release against its signed hashes. The index i is safe: the verified payload contains the
	// lengths of both rec.Releases and sig.Released, and SignRecord makes them equal.
	for i, release := range rec.GetReleases() {
		isListed := slices.Contains(release.GetGroups(), group)
		wasListedByHeadquarters := containsGroupHash(sig.Released[i], group)
		if isListed != wasListedByHeadquarters {
			return fmt.Errorf("%w: release %d of %d names other groups", ErrForged, i+1, len(rec.Releases))
		}
	}
	return nil
}

// groupHash returns the shortened SHA-256 hash of a group's path.
func groupHash(group string) []byte {
	sum := sha256.Sum256([]byte(group))
	return sum[:groupHashSize]
}

// containsGroupHash reports whether hashes, a concatenation of results of groupHash, contains the hash of
// group.
func containsGroupHash(hashes []byte, group string) bool {
	want := groupHash(group)
	for hash := range slices.Chunk(hashes, groupHashSize) {
		if bytes.Equal(hash, want) {
			return true
		}
	}
	return false
}

// recordPayload returns the payload that is signed for a record. It contains everything in the record that
// reaches every group unchanged. groupHashes has, for each release, the concatenated hashes of its groups.
//
// Traces are left out, since older agents drop some of them. Agents of all versions must compute the same
// bytes, so a new field needs its own payload type, as the lifecycle has.
func recordPayload(rec *catalogv1.Record, epoch string, groupHashes [][]byte) []byte {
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

	e.number(uint64(len(groupHashes)))
	for _, hashes := range groupHashes {
		e.bytes(hashes)
	}
	return e.Bytes()
}

// lifecyclePayload returns the payload that is signed for the lifecycle of a record. It contains the record's
// main signature, which binds the lifecycle to that record.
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

// SignAccess signs the access table. The table's settings of groups and its rules for pulls each get a
// separate signature within the result. Even empty settings are signed, so that a group can tell them from
// settings that were removed on the way.
func (s *Signer) SignAccess(table *catalogv1.Access) *catalogv1.Signature {
	sig := s.signature(accessType, accessPayload(table))
	sig.GroupConfigs = s.signature(groupsType, partPayload(table.GetGroupConfigs(), sig)).Value
	if len(table.GetPull()) > 0 {
		sig.Pull = s.signature(pullType, partPayload(table.GetPull(), sig)).Value
	}
	return sig
}

// VerifyAccess verifies all signatures of the access table.
func (d *Document) VerifyAccess(table *catalogv1.Access, now time.Time) error {
	sig := table.GetSignature()
	if err := d.verify(accessType, accessPayload(table), sig.GetKeyId(), sig.GetValue(), now); err != nil {
		return err
	}

	// Verify the settings of groups, unless both they and their signature are missing, as in a table from an
	// older headquarters.
	if len(table.GetGroupConfigs()) > 0 || len(sig.GetGroupConfigs()) > 0 {
		payload := partPayload(table.GetGroupConfigs(), sig)
		if err := d.verify(groupsType, payload, sig.GetKeyId(), sig.GetGroupConfigs(), now); err != nil {
			return fmt.Errorf("%w: the settings of groups were changed", ErrForged)
		}
	}

	// Verify the rules for pulls, unless both they and their signature are missing. A group above can drop
	// both, but that grants no access: without the rules, no project is public and no pull account is valid.
	if len(table.GetPull()) > 0 || len(sig.GetPull()) > 0 {
		payload := partPayload(table.GetPull(), sig)
		if err := d.verify(pullType, payload, sig.GetKeyId(), sig.GetPull(), now); err != nil {
			return fmt.Errorf("%w: the pull accounts were changed", ErrForged)
		}
	}
	return nil
}

// partPayload returns the payload for a separately signed part of the access table. It contains the table's
// main signature, which binds the part to that version of the table.
func partPayload(part []byte, sig *catalogv1.Signature) []byte {
	var e encoder
	e.bytes(sig.GetValue())
	e.bytes(part)
	return e.Bytes()
}

// accessPayload returns the payload of the access table's main signature.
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
