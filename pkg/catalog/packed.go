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

// packed is a record as the catalog keeps it in memory. It takes a quarter of the space of the message, and has no
// pointers that the garbage collector must follow. It is never stored or sent.
//
//	8 bytes   the revision, big-endian
//	1 byte    flags
//	4 bytes   the length of the key
//	key       repository, a zero byte, tag: keys sort like refs
//	body      the other fields in the wire format, shortened; empty if the record is whole
type packed string

const packedHeaderSize = 13

// The flags of a packed record.
const (
	flagTombstone = 1 << iota
	flagMarked    // see Snapshot.Marked
	flagWhole     // the set has the message, too
)

// packHead returns the header and the key of a packed record. Without a body, the result also serves as a
// search key for the trees of a recordSet.
func packHead(ref Ref, revision uint64, flags byte) []byte {
	b := make([]byte, 0, packedHeaderSize+len(ref.Repository)+1+len(ref.Tag))
	b = append(binary.BigEndian.AppendUint64(b, revision), flags)
	b = binary.BigEndian.AppendUint32(b, uint32(len(ref.Repository)+1+len(ref.Tag))) //nolint:gosec // messages are smaller
	return append(append(append(b, ref.Repository...), 0), ref.Tag...)
}

// maxPackedReferrers is the number of referrers above which a record stays whole. A delivery reads the record for
// each referrer, so unpacking it would take quadratic time.
const maxPackedReferrers = 128

// pack returns the packed form of a record. A record with the layer of a rollout stays whole, since it may
// name hundreds of groups, and is read for each of them.
func pack(rec *catalogv1.Record) packed {
	var flags byte
	if Tombstone(rec) {
		flags |= flagTombstone
	}
	if rec.Deleted || Optional(rec) || IsPurge(rec) || len(rec.Releases) > 0 || PinnedDigest(rec.Tag) != "" {
		flags |= flagMarked
	}

	wire, err := proto.Marshal(rec)
	if err != nil || len(rolloutsOf(rec)) > 0 || countReferrers(rec) > maxPackedReferrers {
		return packed(packHead(RefOf(rec), rec.Revision, flags|flagWhole))
	}
	for { // the key has the repository and the tag, which are the first two fields
		field, _, n := protowire.ConsumeField(wire)
		if n < 0 || field > 2 {
			break
		}
		wire = wire[n:]
	}
	return packed(shorten(packHead(RefOf(rec), rec.Revision, flags), wire))
}

func (p packed) revision() uint64   { return binary.BigEndian.Uint64([]byte(p[:8])) }
func (p packed) has(flag byte) bool { return p[8]&flag != 0 }

func (p packed) key() string {
	return string(p[packedHeaderSize : packedHeaderSize+binary.BigEndian.Uint32([]byte(p[9:packedHeaderSize]))])
}

func (p packed) ref() Ref {
	repository, tag, _ := strings.Cut(p.key(), "\x00")
	return Ref{repository, tag}
}

// unpack decodes a packed record into a new message. The record must not be whole.
func (p packed) unpack() *catalogv1.Record {
	body := string(p[packedHeaderSize+len(p.key()):])
	rec := &catalogv1.Record{}
	if err := proto.Unmarshal(unshorten(make([]byte, 0, 2*len(body)), body), rec); err != nil {
		panic("catalog: a packed record is damaged: " + err.Error()) // pack has encoded it, in this process
	}

	ref := p.ref()
	rec.Repository = ref.Repository
	rec.Tag = ref.Tag
	return rec
}

// Half of a record is media types and hexadecimal digits. In a shortened body, escape is followed by the number of a
// word, or by minPairs or more: the number of bytes that follow, each of which stands for two digits.
const (
	escape   = 0xff
	minPairs = 8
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

// Mentioning yields the records that contain one of the digests in any field, ordered by ref. It may yield a
// few other records, too, so the caller must check them. It searches the packed form and decodes only the
// records that it yields. So a million records take a fraction of a second, however many digests there are.
func (s *Snapshot) Mentioning(digests ...string) iter.Seq[*catalogv1.Record] {
	wanted := map[string]bool{}
	needles := map[string]bool{}
	hasShortDigest := false // a digest is too short to be searched for
	for _, digest := range digests {
		_, digits, _ := strings.Cut(digest, ":")
		pairs, _ := hex.DecodeString(digits) // as shorten writes them
		wanted[digest], needles[string(pairs[:min(len(pairs), digestBytes)])] = true, true
		hasShortDigest = hasShortDigest || len(pairs) < digestBytes
	}
	return s.records.decodeAll(func(yield func(packed) bool) {
		s.records.byRef.Scan(func(p packed) bool {
			isWantedPin := p.has(flagMarked) && wanted[PinnedDigest(p.ref().Tag)]
			return !hasShortDigest && !p.has(flagWhole) && !isWantedPin && !p.mentions(needles) || yield(p)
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
		n := int(body[i+1])
		body = body[i+2:]
		if n >= digestBytes && needles[body[:digestBytes]] {
			return true
		} else if n >= minPairs {
			body = body[n:]
		}
	}
	return false
}

// shorten compresses in, which may be any bytes, and appends the result to out. The constant escape describes
// the format.
func shorten(out, in []byte) []byte {
next:
	for len(in) > 0 {
		digits := 0
		for digits < min(len(in), 2*255) && ('0' <= in[digits] && in[digits] <= '9' || 'a' <= in[digits] && in[digits] <= 'f') {
			digits++
		}
		if pairs := digits / 2; pairs >= minPairs {
			out, _ = hex.AppendDecode(append(out, escape, byte(pairs)), in[:2*pairs]) // they are digits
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
