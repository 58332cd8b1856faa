package registry

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// lookupsAtOnce is the number of concurrent requests for blobs after a manifest was refused.
const lookupsAtOnce = 8

// findMissing finds out whether a manifest was refused because the repository lacks content that it names, as
// after a garbage collection. Registries report this with different codes, and many name no missing content,
// or only the first. The error is then ErrBlobUnknown with all missing digests. mistaken reports that the
// registry claims missing content although everything exists. If the registry doesn't accept manifests of
// this kind, the error is ErrForeignLayer, ErrBuildCache or ErrDigestAlgorithm.
func (c *Client) findMissing(ctx context.Context, repo string, m Manifest,
	refusal error) (mistaken bool, err error) {
	var e *Error
	if !errors.As(refusal, &e) {
		return false, refusal
	}
	p, err := ParseManifest(m)
	if err != nil {
		return false, refusal
	}
	foreign := len(e.Missing) > 0 && !slices.ContainsFunc(e.Missing,
		func(d string) bool { return !names(p.Foreign, d) })
	// How the distribution registry refuses their URLs.
	if foreign && e.Status == http.StatusInternalServerError {
		e.kind = ErrForeignLayer
	}
	if !maybeMissing(e) {
		return false, refusal
	}
	// Some registries search the layers of an index among their manifests, and report them as missing.
	cache := isIndex(m.MediaType) && len(p.Blobs) > 0
	if cache {
		e.Missing = slices.DeleteFunc(e.Missing, func(d string) bool { return names(p.Blobs, d) })
	}
	named := slices.Concat(p.Blobs, p.Children)
	lacks := make([]bool, len(named))
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(lookupsAtOnce)
	for i, d := range named {
		g.Go(func() (err error) {
			if i < len(p.Blobs) {
				_, err = c.StatBlob(gctx, repo, d.Digest)
			} else {
				_, err = c.Resolve(gctx, repo, d.Digest)
			}
			lacks[i] = errors.Is(err, ErrNotFound)
			if lacks[i] {
				return nil
			}
			return err
		})
	}
	err = g.Wait()
	if errors.Is(err, ErrDigestAlgorithm) {
		e.kind = ErrDigestAlgorithm
		return false, refusal
	}
	if err != nil {
		c.log.Debug("content of a refused manifest not checked", "repository", repo, "error", err)
		return false, refusal
	}
	for i, d := range named {
		if lacks[i] {
			e.kind = ErrBlobUnknown
			if !slices.Contains(e.Missing, d.Digest) {
				e.Missing = append(e.Missing, d.Digest)
			}
		}
	}
	switch {
	case slices.Contains(lacks, true):
		return false, refusal
	// Gitea does not report what is missing
	case foreign || len(p.Foreign) > 0 && e.Status != http.StatusUnsupportedMediaType:
		e.kind = ErrForeignLayer
		return false, refusal
	case cache:
		e.kind = ErrBuildCache
		return false, refusal
	case errors.Is(refusal, ErrBlobUnknown):
		return true, refusal
	}
	for _, d := range named {
		refusal = markLongDigest(d.Digest, refusal)
	}
	return false, refusal
}

// markLongDigest marks the refusal of a SHA-512 digest, which many registries don't support.
func markLongDigest(digest string, err error) error {
	var e *Error
	if !digests.Long(digest) || !errors.As(err, &e) || e.kind != nil {
		return err
	}
	switch e.Status {
	case http.StatusBadRequest, http.StatusMethodNotAllowed, http.StatusUnprocessableEntity,
		http.StatusNotImplemented:
		e.kind = ErrDigestAlgorithm
	}
	return err
}

func names(list []*Descriptor, digest string) bool {
	return slices.ContainsFunc(list, func(d *Descriptor) bool { return d.Digest == digest })
}

func isIndex(mediaType string) bool {
	return mediaType == MediaTypeOCIIndex || mediaType == MediaTypeDockerList
}

// maybeMissing reports whether a manifest may have been refused because of missing content.
func maybeMissing(e *Error) bool {
	switch e.Status {
	case http.StatusUnauthorized, http.StatusPaymentRequired, http.StatusForbidden,
		http.StatusProxyAuthRequired, http.StatusRequestTimeout,
		http.StatusPreconditionFailed, http.StatusRequestEntityTooLarge, http.StatusLocked,
		http.StatusTooManyRequests:
		return false
	}
	for _, other := range []error{ErrImmutable, ErrReadOnly, ErrProxyCache, ErrQuota, ErrTooMany,
		ErrNoProject} {
		if errors.Is(e, other) {
			return false
		}
	}
	return e.Status/100 == 4
}
