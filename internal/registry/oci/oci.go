// Package oci checks the names of the OCI distribution specification: repositories, tags and digests.
package oci

import (
	"crypto/sha256"
	"encoding/hex"
	"mime"
	"net/http"
	"regexp"
	"strings"
	"unicode"

	"github.com/fanout-io/fanout/internal/names/digests"
)

var (
	repositoryPattern = regexp.MustCompile(
		`^[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*(/[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*)*$`)
	tagPattern      = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._-]{0,127}$`)
	fallbackPattern = regexp.MustCompile(`^(sha256|sha512)-([a-f0-9]{64})$`)
	cosignPattern   = regexp.MustCompile(`^sha256-([a-f0-9]{64})\.(sig|att|sbom)$`)
	holdPattern     = regexp.MustCompile(`^fanout-hold\.[a-f0-9]{12}$`)
)

const (
	// MaxRepository is the maximum length of a repository name.
	MaxRepository = 255
	// MaxManifestBytes is the maximum size of a manifest.
	MaxManifestBytes = 4 << 20
)

// DigestOf returns the SHA-256 digest of content.
func DigestOf(content []byte) string {
	sum := sha256.Sum256(content)
	return "sha256:" + hex.EncodeToString(sum[:])
}

// ValidRepository reports whether s is a valid repository name according to the OCI distribution
// specification.
func ValidRepository(s string) bool {
	return len(s) <= MaxRepository && repositoryPattern.MatchString(s)
}

// ValidTag reports whether s is a valid tag.
func ValidTag(s string) bool { return tagPattern.MatchString(s) }

// ValidDigest reports whether s is a SHA-256 digest. Images and referrers are always identified by such a
// digest.
func ValidDigest(s string) bool { return digests.Valid(s) && !digests.IsSHA512(s) }

// IsSupportedDigest reports whether s is a SHA-256 or a SHA-512 digest. SHA-512 is supported for the content below
// an image, such as its layers.
func IsSupportedDigest(s string) bool { return digests.Valid(s) }

// HasDigest reports whether content matches a digest.
func HasDigest(content []byte, digest string) bool {
	return IsSupportedDigest(digest) && digests.Of(content, digest) == digest
}

// FallbackTag returns the tag under which a registry without the referrers API stores the list of a digest's
// referrers. A SHA-512 digest is shortened, because it doesn't fit into a tag.
func FallbackTag(digest string) string {
	algorithm, sum, _ := strings.Cut(digest, ":")
	return algorithm + "-" + sum[:min(len(sum), digests.HexInTag)]
}

// IsFallbackTag reports whether tag has the form that FallbackTag returns. If so, it also returns the digest
// whose referrers the tag lists. For SHA-512, that is only the first half of the digest.
func IsFallbackTag(tag string) (digest string, ok bool) {
	if m := fallbackPattern.FindStringSubmatch(tag); m != nil {
		return m[1] + ":" + m[2], true
	}
	return "", false
}

// IsCosignTag reports whether tag names a signature, an attestation or an SBOM in cosign's tag scheme. If so,
// it also returns the digest of the image to which that artifact refers.
func IsCosignTag(tag string) (digest string, ok bool) {
	if m := cosignPattern.FindStringSubmatch(tag); m != nil {
		return "sha256:" + m[1], true
	}
	return "", false
}

// HoldPrefix is the prefix of every hold tag.
const HoldPrefix = "fanout-hold."

// IsHoldTag reports whether tag is a hold tag, with which a site protects content from its registry's garbage
// collection.
func IsHoldTag(tag string) bool { return holdPattern.MatchString(tag) }

// Clean prepares untrusted text for an error message. It shortens the text, and replaces control characters
// and invalid UTF-8 with spaces.
func Clean(s string) string {
	const maxLen = 512
	isTooLong := len(s) > maxLen
	if isTooLong {
		s = s[:maxLen]
	}

	s = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) || r == unicode.ReplacementChar {
			return ' '
		}
		return r
	}, s)
	s = strings.TrimSpace(s)

	if isTooLong {
		s += " …"
	}
	return s
}

// MediaType returns the media type in the Content-Type header, without parameters. It returns "" if the header
// is missing or invalid.
func MediaType(h http.Header) string {
	t, _, err := mime.ParseMediaType(h.Get("Content-Type"))
	if err != nil {
		return ""
	}
	return t
}

// IsDigestTag reports whether a tag is named after a digest. Clients try such tags to find signatures and referrers.
func IsDigestTag(tag string) bool {
	return strings.HasPrefix(tag, "sha256-") || strings.HasPrefix(tag, "sha512-")
}
