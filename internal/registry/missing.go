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
// It always returns refusal as err. It modifies the *Error in refusal (regErr below), so that refusal matches
// one of these kinds, if one applies:
//
//   - ErrBlobUnknown: content is missing. Error.Missing lists all missing digests.
//   - ErrForeignLayer: the registry refuses foreign layers, which clients fetch from URLs outside the registry.
//   - ErrBuildCache: the registry refuses an index that lists layers in place of manifests.
//   - ErrDigestAlgorithm: the registry refuses SHA-512 digests.
//
// isFalseAlarm is true if the registry claims that content is missing although all of it exists.
func (c *Client) diagnoseRefusedManifest(ctx context.Context, repo string, m Manifest,
	refusal error) (isFalseAlarm bool, err error) {
	var regErr *Error
	if !errors.As(refusal, &regErr) {
		return false, refusal
	}
	parsed, err := ParseManifest(m)
	if err != nil {
		return false, refusal
	}

	// The distribution registry refuses the URLs of foreign layers with status 500, and lists these layers as missing.
	onlyForeignMissing := len(regErr.Missing) > 0 && containsAllDigests(parsed.Foreign, regErr.Missing)
	if onlyForeignMissing && regErr.Status == http.StatusInternalServerError {
		regErr.kind = ErrForeignLayer
	}
	if !mayMeanMissingContent(regErr) {
		return false, refusal
	}

	// Some registries look for the layers of an index among their manifests, and wrongly report the layers as
	// missing. So remove the layers from the reported list. The lookups below add those that are really
	// missing.
	isBuildCache := isIndex(m.MediaType) && len(parsed.Blobs) > 0
	if isBuildCache {
		regErr.Missing = slices.DeleteFunc(regErr.Missing, func(digest string) bool {
			return containsDigest(parsed.Blobs, digest)
		})
	}

	// Look up all content that the manifest needs. In required, the blobs come before the child manifests.
	required := slices.Concat(parsed.Blobs, parsed.Children)
	isMissing := make([]bool, len(required))
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(maxParallelLookups)
	for i, desc := range required {
		g.Go(func() (err error) {
			if i < len(parsed.Blobs) {
				_, err = c.StatBlob(gctx, repo, desc.Digest)
			} else {
				_, err = c.Resolve(gctx, repo, desc.Digest)
			}
			isMissing[i] = errors.Is(err, ErrNotFound)
			if isMissing[i] {
				return nil
			}
			return err
		})
	}
	err = g.Wait()

	if errors.Is(err, ErrDigestAlgorithm) {
		regErr.kind = ErrDigestAlgorithm
		return false, refusal
	}
	if err != nil {
		c.log.Debug("content of a refused manifest not checked", "repository", repo, "error", err)
		return false, refusal
	}

	// Add the content that was not found to the error.
	for i, desc := range required {
		if isMissing[i] {
			regErr.kind = ErrBlobUnknown
			if !slices.Contains(regErr.Missing, desc.Digest) {
				regErr.Missing = append(regErr.Missing, desc.Digest)
			}
		}
	}
	if slices.Contains(isMissing, true) {
		return false, refusal
	}

	// All content exists, so the registry probably refuses this kind of manifest. Gitea does not report which
	// content it misses, so foreign layers count as the cause even if the error names none of them.
	mayMissForeign := len(parsed.Foreign) > 0 && regErr.Status != http.StatusUnsupportedMediaType
	switch {
	case onlyForeignMissing || mayMissForeign:
		regErr.kind = ErrForeignLayer
		return false, refusal
	case isBuildCache:
		regErr.kind = ErrBuildCache
		return false, refusal
	case errors.Is(refusal, ErrBlobUnknown):
		return true, refusal
	}

	// The last possible cause is a SHA-512 digest among the required content.
	for _, desc := range required {
		refusal = markSHA512Refusal(desc.Digest, refusal)
	}
	return false, refusal
}

// markSHA512Refusal marks err as ErrDigestAlgorithm if digest is a SHA-512 digest and the status suggests that
// the registry does not support it. Many registries don't. It returns err in any case.
func markSHA512Refusal(digest string, err error) error {
	var e *Error
	if !digests.IsSHA512(digest) || !errors.As(err, &e) || e.kind != nil {
		return err
	}

	switch e.Status {
	case http.StatusBadRequest, http.StatusMethodNotAllowed, http.StatusUnprocessableEntity,
		http.StatusNotImplemented:
		e.kind = ErrDigestAlgorithm
	}
	return err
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
