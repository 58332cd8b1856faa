package store

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// key is the 32 bytes of a SHA-256 digest, or the SHA-256 of the text of a SHA-512 digest. So data stored by
// versions without SHA-512 stays valid, and those versions never look up the new keys. Digests become file
// names and database keys only as a key.
type key [sha256.Size]byte

const digestPrefix = "sha256:"

func parseDigest(digest string) (key, error) {
	var k key
	if digests.Long(digest) && digests.Valid(digest) {
		return sha256.Sum256([]byte(digest)), nil
	}
	h, ok := strings.CutPrefix(digest, digestPrefix)
	if !ok || !parseHex(&k, h) {
		if len(digest) > 100 {
			digest = digest[:100] + "…"
		}
		return key{}, fmt.Errorf("%w: %q is not a digest: it must be sha256: and 64, or sha512: and 128 "+
			"lower-case hex digits", ErrInvalid, digest)
	}
	return k, nil
}

// parseHex accepts only lower case, so that every digest has exactly one form.
func parseHex(k *key, h string) bool {
	if len(h) != 2*len(k) || strings.ContainsAny(h, "ABCDEF") {
		return false
	}
	_, err := hex.Decode(k[:], []byte(h))
	return err == nil
}

func (k key) hex() string    { return hex.EncodeToString(k[:]) }
func (k key) String() string { return digestPrefix + k.hex() }
