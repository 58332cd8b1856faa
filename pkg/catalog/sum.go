package catalog

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// sumSize is the length in bytes of a sum, the hash over all changes of a catalog: see NextSum.
const sumSize = 16

// firstSum returns the sum of an epoch at revision zero.
func firstSum(epoch string) []byte {
	e := encoder{}
	e.text("fanout catalog epoch")
	e.text(epoch)
	sum := sha256.Sum256(e.Bytes())
	return sum[:sumSize]
}

// NextSum returns the sum of the catalog after the change that made rec, given the sum before that change. The sum is
// a rolling hash, so two groups with the same sum at a revision have the same history. It is the first 16 bytes of the
// SHA-256 of
//
//	text(previous) number(revision) text(repository) text(tag) number(deleted: 0, 1)
//	descriptor(target) number(count of referrers) descriptor(referrer)… number(count of history) text(digest)…
//	time(published_at) text(published_by) text(origin) time(pushed_at) text(traceparent)
//
// followed, only if the record has releases or a max_freeze, by
//
//	number(count of releases) release…
//	number(max_freeze: 0 absent, 1) [number(seconds) number(nanoseconds)]
//
// The parts are encoded as follows:
//
//	number      eight bytes, big endian
//	text        number(length in bytes), and the bytes
//	descriptor  text(media type) text(digest) number(size) text(artifact type)
//	time        number(0) if absent, else number(1) number(seconds) number(nanoseconds)
//	release     number(target: 0 absent, 1) [descriptor(target)] number(count) descriptor(referrer)…
//	            number(count) text(group)… text(rollout)
//
// Records that differ in one of these fields have different encodings. The other fields, such as the lifecycle and
// the signature, do not affect the sum.
func NextSum(previous []byte, rec *catalogv1.Record) []byte {
	enc := encoder{}
	enc.text(string(previous))
	enc.number(rec.GetRevision())
	enc.text(rec.GetRepository())
	enc.text(rec.GetTag())
	if rec.GetDeleted() {
		enc.number(1)
	} else {
		enc.number(0)
	}

	enc.descriptor(rec.GetTarget())
	enc.number(uint64(len(rec.GetReferrers())))
	for _, d := range rec.GetReferrers() {
		enc.descriptor(d)
	}
	enc.number(uint64(len(rec.GetHistory())))
	for _, d := range rec.GetHistory() {
		enc.text(d)
	}

	enc.time(rec.GetPublishedAt())
	enc.text(rec.GetPublishedBy())
	enc.text(rec.GetOrigin())
	enc.time(rec.GetPushedAt())
	enc.text(rec.GetTraceparent())
	if len(rec.GetReleases()) > 0 || rec.GetMaxFreeze() != nil {
		enc.releases(rec)
	}

	sum := sha256.Sum256(enc.Bytes())
	return sum[:sumSize]
}

// encoder builds the input of a hash. It writes values such that different sequences of values have different
// encodings. NextSum describes the format.
type encoder struct{ bytes.Buffer }

func (e *encoder) number(n uint64) { e.Write(binary.BigEndian.AppendUint64(nil, n)) }

func (e *encoder) text(s string) {
	e.number(uint64(len(s)))
	e.WriteString(s)
}

// releases writes the releases of a record, and its max_freeze.
func (e *encoder) releases(rec *catalogv1.Record) {
	e.number(uint64(len(rec.GetReleases())))
	for _, r := range rec.GetReleases() {
		if r.GetTarget() == nil {
			e.number(0)
		} else {
			e.number(1)
			e.descriptor(r.Target)
		}
		e.number(uint64(len(r.GetReferrers())))
		for _, d := range r.GetReferrers() {
			e.descriptor(d)
		}
		e.number(uint64(len(r.GetGroups())))
		for _, g := range r.GetGroups() {
			e.text(g)
		}
		e.text(r.GetRollout())
	}

	if d := rec.GetMaxFreeze(); d == nil {
		e.number(0)
	} else {
		e.number(1)
		e.number(uint64(d.GetSeconds()))
		e.number(uint64(d.GetNanos()))
	}
}

func (e *encoder) descriptor(d *catalogv1.Descriptor) {
	e.text(d.GetMediaType())
	e.text(d.GetDigest())
	e.number(uint64(d.GetSize()))
	e.text(d.GetArtifactType())
}

func (e *encoder) time(t *timestamppb.Timestamp) {
	if t == nil {
		e.number(0)
		return
	}
	e.number(1)
	e.number(uint64(t.GetSeconds()))
	e.number(uint64(t.GetNanos()))
}
