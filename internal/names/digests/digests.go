// Package digests handles the supported digest algorithms. Images and their referrers have SHA-256 digests.
// The manifests and blobs that they refer to may also have SHA-512 digests.
package digests

import (
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"hash"
	"strings"
)

const (
	prefix256 = "sha256:"
	prefix512 = "sha512:"

	// HexInTag is how many hex digits of a digest the fallback tag contains. That tag lists the referrers of a
	// manifest in a registry without the referrers API. A full SHA-512 digest is too long for a tag.
	HexInTag = 64
)

// Valid reports whether s is a digest of a supported algorithm in its canonical form.
func Valid(s string) bool {
	if sum, ok := strings.CutPrefix(s, prefix256); ok {
		return isLowerHex(sum, sha256.Size)
	}
	if sum, ok := strings.CutPrefix(s, prefix512); ok {
		return isLowerHex(sum, sha512.Size)
	}
	return false
}

// isLowerHex reports whether s encodes size bytes in lower-case hex digits.
func isLowerHex(s string, size int) bool {
	return len(s) == 2*size && strings.Trim(s, "0123456789abcdef") == ""
}

// IsSHA512 reports whether a digest uses SHA-512.
func IsSHA512(s string) bool { return strings.HasPrefix(s, prefix512) }

// New returns the hash function of a digest's algorithm.
func New(s string) hash.Hash {
	if IsSHA512(s) {
		return sha512.New()
	}
	return sha256.New()
}

// Sum returns the digest of the data written to h, which comes from New.
func Sum(h hash.Hash) string { return FromHex(hex.EncodeToString(h.Sum(nil))) }

// Of returns the digest of content. like is any digest, and only selects the algorithm.
func Of(content []byte, like string) string {
	h := New(like)
	h.Write(content)
	return Sum(h)
}

// SHA512Names returns the two SHA-512 names by which a referrer, such as a signature, may refer to a manifest:
// the full digest, and the digest cut to the HexInTag digits that fit into a tag.
func SHA512Names(manifest []byte) (digest, truncated string) {
	digest = Of(manifest, prefix512)
	return digest, digest[:len(prefix512)+HexInTag]
}

// Hex returns a digest without its algorithm. FromHex is the inverse, because the length determines the
// algorithm.
func Hex(s string) string {
	_, sum, _ := strings.Cut(s, ":")
	return sum
}

// FromHex returns the digest for which Hex returns sum.
func FromHex(sum string) string {
	if len(sum) == 2*sha512.Size {
		return prefix512 + sum
	}
	return prefix256 + sum
}

// Short returns the beginning of a digest, which is enough for a person to recognize it.
func Short(s string) string {
	const digits = 12
	algorithm, sum, _ := strings.Cut(s, ":")
	if len(sum) <= digits {
		return s
	}
	return algorithm + ":" + sum[:digits]
}
