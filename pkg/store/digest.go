package store

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// key is the form in which the store uses a digest in file names and database keys. For a SHA-256 digest, it
// is the 32 bytes of the hash. For a SHA-512 digest, it is the SHA-256 hash of the digest's text.
//
// Both kinds of key have the same length, so the data of older versions of fanout stays valid. Those versions
// do not support SHA-512, and never look up the keys for it.
type key [sha256.Size]byte

const (
	digestPrefix = "sha256:"
	// maxQuotedDigest is the length to which an invalid digest is cut in an error message.
	maxQuotedDigest = 100
)

// parseDigest returns the key of a digest, or ErrInvalid.
func parseDigest(digest string) (key, error) {
	if digests.IsSHA512(digest) && digests.Valid(digest) {
		return sha256.Sum256([]byte(digest)), nil
	}

	var k key
	hexDigits, isSHA256 := strings.CutPrefix(digest, digestPrefix)
	if isSHA256 && parseHex(&k, hexDigits) {
		return k, nil
	}

	quoted := digest
	if len(quoted) > maxQuotedDigest {
		quoted = quoted[:maxQuotedDigest] + "…"
	}
	return key{}, fmt.Errorf("%w: %q is not a digest: it must be sha256: and 64, or sha512: and 128 "+
		"lower-case hex digits", ErrInvalid, quoted)
}

// parseHex decodes the hex digits h into k, and reports whether they are valid. It accepts only lower case, so
// that every digest has exactly one form.
func parseHex(k *key, h string) (valid bool) {
	if len(h) != 2*len(k) || strings.ContainsAny(h, "ABCDEF") {
		return false
	}
	_, err := hex.Decode(k[:], []byte(h))
	return err == nil
}

func (k key) hex() string { return hex.EncodeToString(k[:]) }

// String returns the key as a SHA-256 digest. For the key of a SHA-512 digest, that is not the content's digest.
func (k key) String() string { return digestPrefix + k.hex() }
