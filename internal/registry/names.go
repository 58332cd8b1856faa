package registry

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strings"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// DigestOf returns the SHA-256 digest of content.
func DigestOf(content []byte) string { return oci.DigestOf(content) }

// ValidRepository reports whether s is a valid repository name according to the OCI distribution
// specification.
func ValidRepository(s string) bool { return oci.ValidRepository(s) }

// ValidTag reports whether s is a valid tag.
func ValidTag(s string) bool { return oci.ValidTag(s) }

// ValidDigest reports whether s is a SHA-256 digest. Images and referrers are always identified by such a
// digest.
func ValidDigest(s string) bool { return oci.ValidDigest(s) }

// isSupportedDigest reports whether s is a SHA-256 or a SHA-512 digest. SHA-512 is supported for the content
// below an image, such as its layers.
func isSupportedDigest(s string) bool { return oci.IsSupportedDigest(s) }

// hasDigest reports whether content matches a digest.
func hasDigest(content []byte, digest string) bool { return oci.HasDigest(content, digest) }

// maxTagLength is the maximum length of a tag.
const maxTagLength = 128

// ParseRef parses "REPOSITORY[:TAG]" as people write it. The default tag is "latest". It refuses a digest, and
// it refuses a registry's host, because a ref is the same in every registry.
//
// The first part of the name counts as a host if it has a port, or is "localhost" or an IP address. A dot
// alone is not enough, because a project of Harbor may contain one. See MayBeHost.
func ParseRef(s string) (repository, tag string, err error) {
	if len(s) > oci.MaxRepository+len(":")+maxTagLength {
		return "", "", invalidRefError(fmt.Sprintf("reference of %d bytes is too long", len(s)))
	}
	if strings.Contains(s, "@") {
		return "", "", invalidRefError(fmt.Sprintf("reference %q has a digest; give REPOSITORY:TAG", s))
	}
	first, _, nested := strings.Cut(s, "/")
	if nested && looksLikeHost(first) {
		return "", "", invalidRefError(fmt.Sprintf("reference %q begins with a registry's host; give "+
			"REPOSITORY:TAG without it", s))
	}

	repository, tag, tagged := strings.Cut(s, ":")
	if !tagged {
		tag = "latest"
	}
	if !ValidRepository(repository) {
		return "", "", invalidRefError(fmt.Sprintf("reference %q: %q is not a repository name (lower-case "+
			"letters, digits, and . _ - / between them)", s, repository))
	}
	if !ValidTag(tag) {
		return "", "", invalidRefError(fmt.Sprintf("reference %q: %q is not a tag (letters, digits, and . _ -; at "+
			"most 128)", s, tag))
	}
	return repository, tag, nil
}

// invalidRefError explains to the user why a text is not a valid reference. It matches ErrInvalid.
type invalidRefError string

func (e invalidRefError) Error() string { return string(e) }

func (e invalidRefError) Unwrap() error { return ErrInvalid }

// looksLikeHost reports whether the first part of a reference is an IP address, is "localhost", or has a port.
func looksLikeHost(part string) bool {
	if _, err := netip.ParseAddr(part); err == nil {
		return true
	}
	return part == "localhost" || strings.ContainsAny(part, ":[")
}

// MayBeHost reports whether the first part of a repository could be a registry's host: it contains a dot, and
// more parts follow.
func MayBeHost(repository string) bool {
	first, _, nested := strings.Cut(repository, "/")
	return nested && strings.Contains(first, ".")
}

// FallbackTag returns the tag under which a registry without the referrers API stores the list of a digest's
// referrers. A SHA-512 digest is shortened, because it doesn't fit into a tag.
func FallbackTag(digest string) string { return oci.FallbackTag(digest) }

// IsFallbackTag reports whether tag has the form that FallbackTag returns. If so, it also returns the digest
// whose referrers the tag lists. For SHA-512, that is only the first half of the digest.
func IsFallbackTag(tag string) (digest string, ok bool) { return oci.IsFallbackTag(tag) }

// IsCosignTag reports whether tag names a signature, an attestation or an SBOM in cosign's tag scheme. If so,
// it also returns the digest of the image to which that artifact refers.
func IsCosignTag(tag string) (digest string, ok bool) { return oci.IsCosignTag(tag) }

// These are the repositories that agents use for their own purposes, by their names at headquarters.
const (
	// MarkerRepository contains the markers. A marker is a small image that an agent keeps in its registry, to
	// notice a wipe or a restore.
	MarkerRepository = "fanout/marker"
	// ScratchRepository receives the test pushes that check a registry.
	ScratchRepository = "fanout/doctor"
	// HeldRepository contains holds, which are tags that protect images from garbage collection.
	HeldRepository = "fanout/held"
)

// MarkerTag returns the tag of a site's marker in MarkerRepository.
func MarkerTag(site string) string {
	sum := sha256.Sum256([]byte(site))
	return "site-" + hex.EncodeToString(sum[:])[:16]
}

// HoldPrefix is the prefix of every hold tag.
const HoldPrefix = oci.HoldPrefix

// IsHoldTag reports whether tag is a hold tag, with which a site protects content from its registry's garbage
// collection.
func IsHoldTag(tag string) bool { return oci.IsHoldTag(tag) }

// checkRepository returns ErrInvalid unless repo is a valid repository name.
func checkRepository(repo string) error {
	if !ValidRepository(repo) {
		return fmt.Errorf("%q is not a repository name: %w", repo, ErrInvalid)
	}
	return nil
}

// checkReference returns ErrInvalid unless repo is a valid name and reference is a tag or a supported digest.
func checkReference(repo, reference string) error {
	if err := checkRepository(repo); err != nil {
		return err
	}
	if !ValidTag(reference) && !isSupportedDigest(reference) {
		return fmt.Errorf("%q is neither a tag nor a digest by SHA-256 or SHA-512: %w", reference, ErrInvalid)
	}
	return nil
}

// checkDigest returns ErrInvalid unless repo is a valid name and digest is a supported digest.
func checkDigest(repo, digest string) error {
	if err := checkRepository(repo); err != nil {
		return err
	}
	if !isSupportedDigest(digest) {
		return fmt.Errorf("%q is not a digest by SHA-256 or SHA-512: %w", digest, ErrInvalid)
	}
	return nil
}
