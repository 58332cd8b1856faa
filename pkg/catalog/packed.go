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

	wire, err := proto.Marshal(rec)
	if err != nil || len(rolloutsOf(rec)) > 0 || countReferrers(rec) > maxPackedReferrers {
		return packed(packHead(RefOf(rec), rec.Revision, flags|flagWhole))
	}

	// Skip the repository and the tag, which the key has already. They are the first two fields of the message.
	const tagField = 2
	for {
		field, _, n := protowire.ConsumeField(wire)
		if n < 0 || field > tagField {
			break
		}
		wire = wire[n:]
	}
	return packed(shorten(packHead(RefOf(rec), rec.Revision, flags), wire))
}

func (p packed) revision() uint64   { return binary.BigEndian.Uint64([]byte(p[:flagsOffset])) }
func (p packed) has(flag byte) bool { return p[flagsOffset]&flag != 0 }

func (p packed) key() string {
	length := binary.BigEndian.Uint32([]byte(p[keyLengthOffset:packedHeaderSize]))
	return string(p[packedHeaderSize : packedHeaderSize+length])
}

func (p packed) ref() Ref {
	repository, tag, _ := strings.Cut(p.key(), "\x00")
	return Ref{repository, tag}
}

// unpack decodes a packed record into a new message. The record must not be whole.
func (p packed) unpack() *catalogv1.Record {
	body := string(p[packedHeaderSize+len(p.key()):])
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
	wanted := map[string]bool{}
	needles := map[string]bool{} // the digests in binary form, as shorten writes them
	hasShortDigest := false
	for _, digest := range digests {
		_, digits, _ := strings.Cut(digest, ":")
		// Ignore the error. An invalid digest gives too few bytes, so it sets hasShortDigest.
		pairs, _ := hex.DecodeString(digits)
		needle := string(pairs[:min(len(pairs), digestBytes)])
		wanted[digest] = true
		needles[needle] = true
		hasShortDigest = hasShortDigest || len(pairs) < digestBytes
	}

	mayMention := func(p packed) bool {
		// A digest that is too short can't be searched for, and a whole record has no body to search. In both
		// cases, yield the record, and let the caller check it.
		if hasShortDigest || p.has(flagWhole) {
			return true
		}
		// A pin has its digest in the tag, which is not a part of the body.
		isWantedPin := p.has(flagMarked) && wanted[PinnedDigest(p.ref().Tag)]
		return isWantedPin || p.mentions(needles)
	}
	return s.records.decodeAll(func(yield func(packed) bool) {
		s.records.byRef.Scan(func(p packed) bool {
			if !mayMention(p) {
				return true
			}
			return yield(p)
		})
	})
}

// digestBytes is the length of a SHA-256 digest in bytes.
const digestBytes = 32

// mentions reports whether a run of hexadecimal digits in the body begins with one of the needles. Each needle
// is a digest in binary form, of digestBytes bytes.
func (p packed) mentions(needles map[string]bool) bool {
	body := string(p[packedHeaderSize+len(p.key()):])
	for i := strings.IndexByte(body, escape); i >= 0; i = strings.IndexByte(body, escape) {
		// n is the index of a common word, or the number of hexadecimal pairs that follow: see escape.
		n := int(body[i+1])
		body = body[i+2:]
		if n >= digestBytes && needles[body[:digestBytes]] {
			return true
		}
		if n >= minPairs {
			body = body[n:] // Skip the pairs, since one of them may equal the byte escape.
		}
	}
	return false
}

// shorten compresses in, which may be any bytes, and appends the result to out. The constant escape describes
// the format.
func shorten(out, in []byte) []byte {
next:
	for len(in) > 0 {
		// Write a long enough run of hexadecimal digits as pairs. Otherwise try the common words, and otherwise
		// copy one byte.
		digits := 0
		for digits < min(len(in), 2*maxPairs) && isHexDigit(in[digits]) {
			digits++
		}
		if pairs := digits / 2; pairs >= minPairs {
			out = append(out, escape, byte(pairs))
			out, _ = hex.AppendDecode(out, in[:2*pairs]) // It can't fail, since these are all digits.
			in = in[2*pairs:]
			continue
		}

		for i, word := range &commonWords {
			if in[0] == word[0] && bytes.HasPrefix(in, []byte(word)) {
				out = append(out, escape, byte(i))
				in = in[len(word):]
				continue next
			}
		}

		out = append(out, in[0])
		in = in[1:]
	}
	return out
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
