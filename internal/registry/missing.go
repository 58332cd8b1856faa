package registry

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// maxParallelLookups is the number of concurrent requests that check the content of a refused manifest.
const maxParallelLookups = 8

// diagnoseRefusedManifest finds out why the registry has refused a manifest. The repository may lack content that
// the manifest names, for example after a garbage collection. Registries report that with different codes, and
// many name at most the first missing digest. So it looks up each blob and each child manifest.
//
// It records its finding in the *Error in refusal, which then matches one of these kinds, if one applies:
//
//   - ErrBlobUnknown: content is missing. Error.Missing lists all missing digests.
//   - ErrForeignLayer: the registry refuses foreign layers, which clients fetch from URLs outside the registry.
//   - ErrBuildCache: the registry refuses a build cache, which is an index that lists layers in place of manifests.
//   - ErrDigestAlgorithm: the registry refuses SHA-512 digests.
//
// isFalseAlarm is true if the registry claims that content is missing although all of it exists.
func (c *Client) diagnoseRefusedManifest(ctx context.Context, repo string, m Manifest, refusal error) (isFalseAlarm bool) {
	var regErr *Error
	if !errors.As(refusal, &regErr) {
		return false
	}
	parsed, err := ParseManifest(m)
	if err != nil {
		return false
	}

	// The distribution registry refuses the URLs of foreign layers with status 500.
	if regErr.Status == http.StatusInternalServerError && missesOnlyForeignLayers(regErr, parsed) {
		regErr.kind = ErrForeignLayer
		return false
	}
	if !mayMeanMissingContent(regErr) {
		return false
	}

	// This is decided now, because the next step changes the registry's list of missing digests.
	suspectedKind := suspectedKindOfRefusal(regErr, m, parsed)
	if isBuildCache(m, parsed) {
		// Some registries look for the layers among their manifests, and wrongly report them as missing. The
		// lookups below add those that are really missing.
		regErr.Missing = slices.DeleteFunc(regErr.Missing, func(digest string) bool {
			return containsDigest(parsed.Blobs, digest)
		})
	}

	missing, err := c.findMissingContent(ctx, repo, parsed)
	switch {
	case errors.Is(err, ErrDigestAlgorithm):
		regErr.kind = ErrDigestAlgorithm
	case err != nil:
		c.log.Debug("content of a refused manifest not checked", "repository", repo, "error", err)
	case len(missing) > 0:
		regErr.kind = ErrBlobUnknown
		regErr.addMissing(missing)
	case suspectedKind != nil:
		regErr.kind = suspectedKind // All content exists, so the suspicion is probably right.
	case errors.Is(refusal, ErrBlobUnknown):
		return true
	default:
		// The last possible cause is a SHA-512 digest among the content.
		for _, desc := range slices.Concat(parsed.Blobs, parsed.Children) {
			regErr.markIfSHA512Refused(desc.Digest)
		}
	}
	return false
}

// suspectedKindOfRefusal returns the kind of error that explains the refusal e if no content is missing:
// ErrForeignLayer or ErrBuildCache. It returns nil if the manifest has no feature that registries refuse.
func suspectedKindOfRefusal(e *Error, m Manifest, parsed Parsed) error {
	if missesOnlyForeignLayers(e, parsed) {
		return ErrForeignLayer
	}
	// Gitea does not report which content it misses. So foreign layers are also suspected if e names none of them,
	// unless the refusal is about the manifest's media type.
	if len(parsed.Foreign) > 0 && e.Status != http.StatusUnsupportedMediaType {
		return ErrForeignLayer
	}
	if isBuildCache(m, parsed) {
		return ErrBuildCache
	}
	return nil
}

// missesOnlyForeignLayers reports whether e lists missing digests, and all are foreign layers of the manifest.
func missesOnlyForeignLayers(e *Error, parsed Parsed) bool {
	return len(e.Missing) > 0 && containsAllDigests(parsed.Foreign, e.Missing)
}

func isBuildCache(m Manifest, parsed Parsed) bool {
	return isIndex(m.MediaType) && len(parsed.Blobs) > 0
}

// findMissingContent returns the digests of the blobs and the child manifests that the repository lacks.
func (c *Client) findMissingContent(ctx context.Context, repo string, parsed Parsed) ([]string, error) {
	required := slices.Concat(parsed.Blobs, parsed.Children)
	isMissing := make([]bool, len(required))

	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(maxParallelLookups)
	for i, desc := range required {
		isBlob := i < len(parsed.Blobs)
		g.Go(func() (err error) {
			if isBlob {
				_, err = c.StatBlob(gctx, repo, desc.Digest)
			} else {
				_, err = c.Resolve(gctx, repo, desc.Digest)
			}
			if errors.Is(err, ErrNotFound) {
				isMissing[i] = true
				return nil
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}

	var missing []string
	for i, desc := range required {
		if isMissing[i] {
			missing = append(missing, desc.Digest)
		}
	}
	return missing, nil
}

// addMissing adds those digests to e.Missing that it does not list yet.
func (e *Error) addMissing(missing []string) {
	for _, digest := range missing {
		if !slices.Contains(e.Missing, digest) {
			e.Missing = append(e.Missing, digest)
		}
	}
}

// markSHA512Refusal calls markIfSHA512Refused for the *Error in err, if there is one. It returns err in any case.
func markSHA512Refusal(digest string, err error) error {
	var e *Error
	if errors.As(err, &e) {
		e.markIfSHA512Refused(digest)
	}
	return err
}

// markIfSHA512Refused marks e as ErrDigestAlgorithm if digest is a SHA-512 digest and the status suggests that
// the registry does not support it. Many registries don't. An error that already has a kind keeps it.
func (e *Error) markIfSHA512Refused(digest string) {
	if !digests.IsSHA512(digest) || e.kind != nil {
		return
	}
	switch e.Status {
	case http.StatusBadRequest, http.StatusMethodNotAllowed, http.StatusUnprocessableEntity,
		http.StatusNotImplemented:
		e.kind = ErrDigestAlgorithm
	}
}

func containsDigest(list []*Descriptor, digest string) bool {
	return slices.ContainsFunc(list, func(d *Descriptor) bool { return d.Digest == digest })
}

func containsAllDigests(list []*Descriptor, wanted []string) bool {
	for _, digest := range wanted {
		if !containsDigest(list, digest) {
			return false
		}
	}
	return true
}

func isIndex(mediaType string) bool {
	return mediaType == MediaTypeOCIIndex || mediaType == MediaTypeDockerList
}

// mayMeanMissingContent reports whether missing content may be the reason why a manifest was refused with e.
// That is so for every 4xx response that has no other known cause.
func mayMeanMissingContent(e *Error) bool {
	switch e.Status {
	case http.StatusUnauthorized, http.StatusPaymentRequired, http.StatusForbidden,
		http.StatusProxyAuthRequired, http.StatusRequestTimeout,
		http.StatusPreconditionFailed, http.StatusRequestEntityTooLarge, http.StatusLocked,
		http.StatusTooManyRequests:
		return false
	}

	otherCauses := []error{ErrImmutable, ErrReadOnly, ErrProxyCache, ErrQuota, ErrTooMany, ErrNoProject}
	for _, other := range otherCauses {
		if errors.Is(e, other) {
			return false
		}
	}
	return e.Status/100 == 4
}
