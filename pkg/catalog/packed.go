package catalog

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"iter"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// packed is the form in which the catalog keeps a record in memory. It takes a quarter of the space of the protobuf
// message, and has no pointers that the garbage collector must follow. It is never stored or sent. The layout is:
//
//	8 bytes   the revision, big-endian
//	1 byte    flags
//	4 bytes   the length of the key
//	key       the repository, a zero byte and the tag, so that keys sort like refs
//	body      the other fields in the wire format of protobuf, compressed by shorten
//
// Some records would be too slow to unpack for every reader. They stay "whole": their body is empty, and recordSet
// keeps their message.
type packed string

// These are the offsets of the fields in the header of a packed record, and its size.
const (
	flagsOffset      = 8
	keyLengthOffset  = 9
	packedHeaderSize = 13
)

// These are the flags of a packed record.
const (
	// The record is that of a tag that is deleted for all groups.
	flagTombstone = 1 << iota
	// The record is deleted, expired, a purge or a pin, or has layers. recordSet has an index of these.
	flagMarked
	// The record has no body, and recordSet keeps its message.
	flagWhole
	// The tag has had a rollout. recordSet has an index of these.
	flagPromoted
)

// packHead returns the header and the key of a packed record. Without a body, the result also serves as a
// search key for the trees of a recordSet.
func packHead(ref Ref, revision uint64, flags byte) []byte {
	keyLength := len(ref.Repository) + 1 + len(ref.Tag)
	b := make([]byte, 0, packedHeaderSize+keyLength)
	b = binary.BigEndian.AppendUint64(b, revision)
	b = append(b, flags)
	b = binary.BigEndian.AppendUint32(b, uint32(keyLength)) //nolint:gosec // messages are smaller

	b = append(b, ref.Repository...)
	b = append(b, 0)
	return append(b, ref.Tag...)
}

// maxPackedReferrers is the number of referrers above which a record stays whole. A delivery reads the record for
// each referrer, so unpacking it would take quadratic time.
const maxPackedReferrers = 128

// pack returns the packed form of a record. A record stays whole in three cases:
//
//   - It has a layer of a rollout. The layer may name hundreds of groups, and the record is read for each of them.
//   - It has more than maxPackedReferrers referrers.
//   - It can't be encoded.
func pack(rec *catalogv1.Record) packed {
	var flags byte
	if Tombstone(rec) {
		flags |= flagTombstone
	}
	hasLifecycleState := Optional(rec) || IsPurge(rec) || PinnedDigest(rec.Tag) != ""
	if rec.Deleted || hasLifecycleState || len(rec.Releases) > 0 {
		flags |= flagMarked
	}
	if !promotedAt(rec).IsZero() {
		flags |= flagPromoted
	}

	wire, err := proto.Marshal(rec)
	if err != nil || len(rolloutsOf(rec)) > 0 || countReferrers(rec) > maxPackedReferrers {
		return packed(packHead(RefOf(rec), rec.Revision, flags|flagWhole))
	}

	head := packHead(RefOf(rec), rec.Revision, flags)
	return packed(shorten(head, withoutRefFields(wire)))
}

// withoutRefFields returns an encoded record without its first two fields, the repository and the tag. The key of
// a packed record has them already.
func withoutRefFields(wire []byte) []byte {
	const tagField = 2
	for {
		field, _, length := protowire.ConsumeField(wire)
		if length < 0 || field > tagField { // The length is negative if no field is left.
			return wire
		}
		wire = wire[length:]
	}
}

func (p packed) revision() uint64   { return binary.BigEndian.Uint64([]byte(p[:flagsOffset])) }
func (p packed) has(flag byte) bool { return p[flagsOffset]&flag != 0 }

func (p packed) key() string {
	length := binary.BigEndian.Uint32([]byte(p[keyLengthOffset:packedHeaderSize]))
	return string(p[packedHeaderSize : packedHeaderSize+length])
}

func (p packed) body() string { return string(p[packedHeaderSize+len(p.key()):]) }

func (p packed) ref() Ref {
	repository, tag, _ := strings.Cut(p.key(), "\x00")
	return Ref{repository, tag}
}

// unpack decodes a packed record into a new message. The record must not be whole.
func (p packed) unpack() *catalogv1.Record {
	body := p.body()
	// Twice the size of the body is only an estimate of the capacity.
	wire := unshorten(make([]byte, 0, 2*len(body)), body)
	rec := &catalogv1.Record{}
	if err := proto.Unmarshal(wire, rec); err != nil {
		// This can't happen, since pack has encoded the record in this process.
		panic("catalog: a packed record is damaged: " + err.Error())
	}

	ref := p.ref()
	rec.Repository = ref.Repository
	rec.Tag = ref.Tag
	return rec
}

// Half of an encoded record consists of media types and hexadecimal digits, so shorten compresses these two. In its
// output, the byte escape is followed by a byte n:
//
//   - If n is less than minPairs, the two bytes stand for commonWords[n].
//   - Otherwise n more bytes follow, and each stands for a pair of hexadecimal digits.
//
// All other bytes stand for themselves.
const (
	escape   = 0xff
	minPairs = 8
	maxPairs = 255
)

// commonWords are the strings that shorten replaces with two bytes. The first is the byte escape itself.
var commonWords = [minPairs]string{
	"\xff",
	digestAlgo,
	"application/vnd.oci.image.manifest.v1+json",
	"application/vnd.oci.image.index.v1+json",
	"application/vnd.docker.distribution.manifest.v2+json",
	"application/vnd.docker.distribution.manifest.list.v2+json",
	"application/vnd.",
	"webhook",
}

// Mentioning yields the records that contain one of the digests in any field, ordered by ref. It may yield
// other records, too, so the caller must check them. It searches the packed form and decodes only the records
// that it yields. So a million records take a fraction of a second, however many digests there are.
func (s *Snapshot) Mentioning(digests ...string) iter.Seq[*catalogv1.Record] {
	search := newDigestSearch(digests)
	matches := func(yield func(packed) bool) {
		s.records.byRef.Scan(func(p packed) bool {
			if !search.mayMatch(p) {
				return true // Go on with the next record.
			}
			return yield(p)
		})
	}
	return s.records.decodeAll(matches)
}

// digestSearch finds digests in packed records without unpacking them.
type digestSearch struct {
	asText  map[string]bool // the digests as they were given
	asPairs map[string]bool // the digests in binary form, as shorten writes them
	// matchesAll is true if a digest is too short or invalid. It can't be searched for, so any record may have it.
	matchesAll bool
}

func newDigestSearch(digests []string) *digestSearch {
	search := &digestSearch{asText: map[string]bool{}, asPairs: map[string]bool{}}
	for _, digest := range digests {
		_, digits, _ := strings.Cut(digest, ":")
		pairs, _ := hex.DecodeString(digits) // Invalid digits give too few bytes.
		if len(pairs) < digestBytes {
			search.matchesAll = true
			continue
		}
		search.asText[digest] = true
		search.asPairs[string(pairs[:digestBytes])] = true
	}
	return search
}

// mayMatch reports whether a record may contain one of the digests.
func (d *digestSearch) mayMatch(p packed) bool {
	switch {
	case d.matchesAll:
		return true
	case p.has(flagWhole):
		return true // There is no body to search.
	case p.has(flagMarked) && d.asText[PinnedDigest(p.ref().Tag)]:
		return true // A pin, which is always marked, has its digest in the tag and so outside the body.
	}
	return p.mentions(d.asPairs)
}

// digestBytes is the length of a SHA-256 digest in bytes.
const digestBytes = 32

// mentions reports whether a run of hexadecimal pairs in the body begins with one of the digests, which are in
// binary form.
func (p packed) mentions(digests map[string]bool) bool {
	rest := p.body()
	for {
		i := strings.IndexByte(rest, escape)
		if i < 0 {
			return false
		}

		n := int(rest[i+1])
		rest = rest[i+2:]
		if n < minPairs {
			continue // This is a common word.
		}
		if n >= digestBytes && digests[rest[:digestBytes]] {
			return true
		}
		rest = rest[n:] // Skip the pairs, since one of them may equal the byte escape.
	}
}

// shorten compresses in, which may be any bytes, and appends the result to out. The constant escape describes
// the format.
func shorten(out, in []byte) []byte {
	for len(in) > 0 {
		if pairs := leadingPairs(in); pairs >= minPairs {
			out = append(out, escape, byte(pairs))
			out, _ = hex.AppendDecode(out, in[:2*pairs]) // It can't fail, since these are all digits.
			in = in[2*pairs:]
			continue
		}
		if i := leadingWord(in); i >= 0 {
			out = append(out, escape, byte(i))
			in = in[len(commonWords[i]):]
			continue
		}
		out = append(out, in[0])
		in = in[1:]
	}
	return out
}

// leadingPairs returns the number of pairs of hexadecimal digits at the start of in, up to maxPairs.
func leadingPairs(in []byte) int {
	digits := 0
	for digits < min(len(in), 2*maxPairs) && isHexDigit(in[digits]) {
		digits++
	}
	return digits / 2
}

// leadingWord returns the index of the first of commonWords with which in begins, or -1. in must not be empty.
func leadingWord(in []byte) int {
	for i, word := range &commonWords {
		if in[0] == word[0] && bytes.HasPrefix(in, []byte(word)) {
			return i
		}
	}
	return -1
}

// isHexDigit reports whether c is a hexadecimal digit in lower case.
func isHexDigit(c byte) bool {
	isDecimal := '0' <= c && c <= '9'
	isLetter := 'a' <= c && c <= 'f'
	return isDecimal || isLetter
}

// unshorten reverses shorten, and appends the result to out.
func unshorten(out []byte, in string) []byte {
	for {
		i := strings.IndexByte(in, escape)
		if i < 0 {
			return append(out, in...)
		}

		n := int(in[i+1])
		out = append(out, in[:i]...)
		in = in[i+2:]
		if n < minPairs {
			out = append(out, commonWords[n]...)
		} else {
			out = hex.AppendEncode(out, []byte(in[:n]))
			in = in[n:]
		}
	}
}
