package registry

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/fanout-io/fanout/internal/wait"
)

// A manifest with a subject is a referrer of that subject, as a signature is of its image. A registry with the
// referrers API lists such a manifest by itself. In other registries the client must add the manifest to an
// index under the fallback tag, which is derived from the subject's digest.
//
// Call PutManifest in the usual case. MoveTag skips the request that checks where the tag points. PutReferrer
// leaves the fallback tag to the caller, who can then add many referrers with one push.
//
// All three push through the same steps, each of which calls the next: checkAndPut, putUnlessPresent,
// sendManifest, doManifestPut.

// PutManifest pushes a manifest by tag or by digest, with its original bytes. If the tag already points to
// this manifest, nothing is pushed, because Harbor refuses even that for an immutable tag. If the manifest has
// a subject and the registry has no referrers API, PutManifest also adds the manifest to the subject's
// fallback tag (see FallbackTag). It is safe to repeat the call.
func (c *Client) PutManifest(ctx context.Context, repo, reference string, m Manifest) error {
	skipIfPresent := !isSupportedDigest(reference) // only a tag is checked first
	return c.putAndList(ctx, repo, reference, m, skipIfPresent)
}

// MoveTag is like PutManifest, but does not first check where the tag points. Use it if you have just seen
// that the tag is missing or points to another manifest. It is not a method, because a method of Client would
// become public API through pkg/registry.
func MoveTag(ctx context.Context, c *Client, repo, tag string, m Manifest) error {
	return c.putAndList(ctx, repo, tag, m, false /* skipIfPresent */)
}

// putAndList pushes a manifest and, if it has a subject, makes sure that the registry lists it as a referrer.
// If skipIfPresent is true, reference must be a tag, and the push is skipped when the tag already points to
// the manifest.
func (c *Client) putAndList(ctx context.Context, repo, reference string, m Manifest, skipIfPresent bool) error {
	if err := checkReference(repo, reference); err != nil {
		return err
	}
	m = withDigest(m)
	parsed, listedByRegistry, err := c.checkAndPut(ctx, repo, reference, m, skipIfPresent)
	if err != nil {
		return err
	}
	if parsed.Subject == nil || listedByRegistry {
		return nil
	}
	return c.EnterReferrers(ctx, repo, parsed.Subject.Digest, m)
}

// PutReferrer pushes a manifest by its digest. listed is false if the manifest has a subject and the registry
// has not listed it as a referrer by itself. The caller must then pass it to EnterReferrers, together with the
// subject's other referrers.
func (c *Client) PutReferrer(ctx context.Context, repo string, m Manifest) (listed bool, err error) {
	digest := DigestOf(m.Content)
	if err := checkReference(repo, digest); err != nil {
		return false, err
	}
	parsed, listedByRegistry, err := c.checkAndPut(ctx, repo, digest, withDigest(m), false /* skipIfPresent */)
	return listedByRegistry || parsed.Subject == nil, err
}

// withDigest returns m with the digest of its content, unless m already states a digest.
func withDigest(m Manifest) Manifest {
	if m.Digest == "" {
		m.Digest = DigestOf(m.Content)
	}
	return m
}

// checkAndPut checks and pushes a manifest, and creates its Harbor project if that is missing. listedByRegistry is
// true if the registry has listed the manifest as a referrer of its subject.
func (c *Client) checkAndPut(ctx context.Context, repo, reference string, m Manifest,
	skipIfPresent bool) (parsed Parsed, listedByRegistry bool, err error) {
	parsed, err = checkManifest(repo, reference, m)
	if err != nil {
		return parsed, false, err
	}

	err = c.withProject(ctx, repo, func() (putErr error) {
		listedByRegistry, putErr = c.putUnlessPresent(ctx, repo, reference, m, skipIfPresent)
		return putErr
	})
	return parsed, listedByRegistry, err
}

// checkManifest verifies that m is a valid manifest and matches its digest, and returns its parsed content. If
// reference is a digest, m must match that too.
func checkManifest(repo, reference string, m Manifest) (Parsed, error) {
	matchesReference := !isSupportedDigest(reference) || hasDigest(m.Content, reference)
	if !hasDigest(m.Content, m.Digest) || !matchesReference {
		return Parsed{}, fmt.Errorf("put manifest %s %s: the content has digest %s, not %s: %w", repo,
			reference, DigestOf(m.Content), m.Digest, ErrDigest)
	}

	parsed, err := ParseManifest(m)
	if err != nil {
		return parsed, fmt.Errorf("put manifest %s %s: %w", repo, reference, err)
	}
	if m.MediaType == "" {
		return parsed, fmt.Errorf("put manifest %s %s: no media type: %w", repo, reference, ErrInvalid)
	}
	return parsed, nil
}

// putUnlessPresent is like sendManifest, but does not fail if an immutable tag already points to the manifest.
// If skipIfPresent is true, it checks the tag first, and skips the push if the tag points to the manifest.
func (c *Client) putUnlessPresent(ctx context.Context, repo, reference string, m Manifest,
	skipIfPresent bool) (listedByRegistry bool, err error) {
	if skipIfPresent {
		isPresent, err := c.tagPointsTo(ctx, repo, reference, m.Digest)
		if err != nil || isPresent {
			return false, err
		}
	}

	listedByRegistry, err = c.sendManifest(ctx, repo, reference, m)
	isTag := !isSupportedDigest(reference)
	if isTag && errors.Is(err, ErrImmutable) {
		// The refusal is harmless if the tag already points to the manifest. Another client may have pushed
		// the same manifest, or the response to this client's own push was lost.
		isPresent, checkErr := c.tagPointsTo(ctx, repo, reference, m.Digest)
		if checkErr == nil && isPresent {
			return false, nil
		}
	}
	return listedByRegistry, err
}

// tagPointsTo reports whether a tag points to the digest, in preparation for a push. It ignores errors that
// would not prevent the push.
func (c *Client) tagPointsTo(ctx context.Context, repo, tag, digest string) (bool, error) {
	desc, err := c.resolveWithScopes(ctx, repo, tag, c.pushScopes(repo))
	switch {
	case errors.Is(err, errProjectNotFound):
		// This error also matches ErrNotFound, but must reach withProject, which creates the project.
		return false, err
	case errors.Is(err, ErrNotFound):
		return false, nil
	case errors.Is(err, ErrInvalid) || errors.Is(err, ErrDigest):
		// The tag points to an invalid manifest, which the push will replace.
		return false, nil
	case errors.Is(err, ErrPullRule):
		// The rule only forbids pulling the old image, so the push can be tried.
		return false, nil
	case err != nil:
		return false, err
	}
	return desc.Digest == digest, nil
}

// sendManifest sends a manifest to the registry, and verifies the digest in the response. If the registry
// refuses the manifest, the error lists any content that the repository lacks. listedByRegistry is true if the
// registry confirms that it has listed the manifest as a referrer of its subject.
func (c *Client) sendManifest(ctx context.Context, repo, reference string, m Manifest) (listedByRegistry bool, err error) {
	req := call{
		op:         OpPutManifest,
		repo:       repo,
		ref:        reference,
		method:     http.MethodPut,
		path:       c.repoPath(repo) + "/manifests/" + reference,
		header:     http.Header{"Content-Type": {m.MediaType}},
		scopes:     c.pushScopes(repo),
		okStatuses: []int{http.StatusCreated, http.StatusOK},
		body:       func() io.Reader { return bytes.NewReader(m.Content) },
		bodySize:   int64(len(m.Content)),
	}
	if !ValidDigest(reference) {
		req.op = OpPutTag
	}

	resp, err := c.doManifestPut(ctx, req, m)
	if err != nil {
		return false, addMediaType(err, m.MediaType)
	}
	closeBody(resp)

	if isHTML(resp.Header) {
		return false, req.invalidResponse(resp, "" /* message */)
	}
	if got := resp.Header.Get("Docker-Content-Digest"); got != "" && !hasDigest(m.Content, got) {
		e := req.invalidResponse(resp, fmt.Sprintf("the registry has stored digest %s, not %s", c.clean(got),
			m.Digest))
		e.kind = ErrDigest
		return false, e
	}
	return resp.Header.Get("OCI-Subject") != "", nil
}

// doManifestPut is like Client.do for the request that pushes m, but also finds out the reason for a refusal.
//
// It repeats the request a few times if the registry claims to miss content that it has. Version 2.8 of the
// distribution registry briefly fails to find a blob while that blob is being uploaded again.
func (c *Client) doManifestPut(ctx context.Context, req call, m Manifest) (*http.Response, error) {
	for try := 1; ; try++ {
		resp, err := c.do(ctx, req)
		if err == nil {
			return resp, nil
		}

		refusal := markSHA512Refusal(req.ref, err)
		isFalseAlarm := c.diagnoseRefusedManifest(ctx, req.repo, m, refusal)
		if !isFalseAlarm || try == connectionTries {
			return nil, refusal
		}
		if err := wait.For(ctx, retryPause(try)); err != nil {
			return nil, refusal
		}
	}
}

// addMediaType adds a manifest's media type to the message of err if the registry has refused that type. It returns
// err in any case.
func addMediaType(err error, mediaType string) error {
	var e *Error
	if errors.As(err, &e) && e.Status == http.StatusUnsupportedMediaType {
		e.Message = strings.TrimSuffix(mediaType+": "+e.Message, ": ")
	}
	return err
}
