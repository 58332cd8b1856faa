package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

// Resolve returns the descriptor of a tag or a digest, without an artifact type. It sends a HEAD request, and
// also a GET request if the response to HEAD is incomplete.
//
// If a rule of Harbor forbids pulling the manifest, Resolve tries to get the digest from Harbor's API. That
// descriptor has no size. If this fails, Resolve returns ErrPullRule. Use Look to learn about such a rule in
// both cases.
//
// If an interrupted DeleteTag has left the tag behind, Resolve tries to complete the deletion, and returns
// ErrNotFound.
func (c *Client) Resolve(ctx context.Context, repo, reference string) (*Descriptor, error) {
	return c.resolveWithScopes(ctx, repo, reference, c.pullScopes(repo))
}

// resolveWithScopes is like Resolve, but authenticates with the given scopes. A scope names rights that the
// token must grant, such as "repository:app/web:pull,push".
func (c *Client) resolveWithScopes(ctx context.Context, repo, reference string, scopes []string) (*Descriptor, error) {
	desc, refusal, err := c.resolveWithRefusal(ctx, repo, reference, scopes)
	if err != nil {
		return nil, err
	}
	if desc == nil {
		return nil, refusal // A rule forbids the pull and the digest is unknown, so the refusal becomes the error.
	}
	return desc, nil
}

// resolveWithRefusal implements Resolve and Look. If a rule forbids pulling the manifest, refusal is the
// ErrPullRule and err is nil, and desc is nil unless Harbor's API provides the digest.
func (c *Client) resolveWithRefusal(ctx context.Context, repo, reference string,
	scopes []string) (desc *Descriptor, refusal, err error) {
	if err := checkReference(repo, reference); err != nil {
		return nil, nil, err
	}

	desc, err = c.resolveByPull(ctx, repo, reference, scopes)
	if errors.Is(err, ErrPullRule) {
		refusal = err
		if c.isHarbor {
			// The error is ignored, because the account may lack the right to read artifacts.
			desc, _ = c.harborArtifact(ctx, repo, reference)
		}
		return desc, refusal, nil
	}
	if err != nil {
		return nil, nil, err
	}

	// A tag that an interrupted DeleteTag has left behind counts as missing.
	if err := c.finishInterruptedDeletion(ctx, repo, reference, desc.GetDigest()); err != nil {
		return nil, nil, err
	}
	return desc, nil, nil
}

// resolveByPull resolves a tag or a digest with the registry API, as a client that pulls does. It uses HEAD,
// and falls back to GET if the response to HEAD is not sufficient.
func (c *Client) resolveByPull(ctx context.Context, repo, reference string,
	scopes []string) (*Descriptor, error) {
	req := c.manifestCall(OpResolve, repo, reference, http.MethodHead)
	req.scopes = scopes
	resp, err := c.do(ctx, req)
	if errors.Is(err, ErrUnsupported) || isRefusedWithoutReason(err) {
		return c.resolveByGet(ctx, repo, reference, scopes)
	}
	if err != nil {
		return nil, err
	}
	closeBody(resp)

	desc := &Descriptor{
		MediaType: contentType(resp.Header),
		Digest:    resp.Header.Get("Docker-Content-Digest"),
		Size:      resp.ContentLength,
	}
	hasKnownType := isManifestType(desc.MediaType) || isSchema1(desc.MediaType)
	isComplete := ValidDigest(desc.Digest) && desc.Size > 0 && hasKnownType
	// A complete response has a SHA-256 digest, which can't confirm a SHA-512 reference. Only the content can.
	if !isComplete || digests.IsSHA512(reference) {
		return c.resolveByGet(ctx, repo, reference, scopes)
	}

	if ValidDigest(reference) && desc.Digest != reference {
		e := req.invalidResponse(resp, "the registry says that it has digest "+desc.Digest)
		e.kind = ErrDigest
		return nil, e
	}
	return desc, nil
}

// isRefusedWithoutReason reports whether the registry has refused a request without giving a reason. The
// response to a HEAD has no body, so a GET may reveal the reason.
func isRefusedWithoutReason(err error) bool {
	var e *Error
	if !errors.As(err, &e) {
		return false
	}
	hasReason := e.Code != "" || e.Message != ""
	return !hasReason && e.Status >= http.StatusBadRequest && e.Status != http.StatusNotFound
}

// resolveByGet resolves a tag or a digest by reading its manifest.
func (c *Client) resolveByGet(ctx context.Context, repo, reference string,
	scopes []string) (*Descriptor, error) {
	m, err := c.getManifest(ctx, repo, reference, scopes)
	// ErrSchema1 is ignored: a manifest in Docker's obsolete schema 1 can't be copied, but its tag can still
	// be compared and replaced. getManifest returns the manifest together with that error.
	if err != nil && !errors.Is(err, ErrSchema1) {
		return nil, err
	}
	return &Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: int64(len(m.Content))}, nil
}

// manifestCall returns the call that reads a manifest with the given method. The caller sets the scopes.
func (c *Client) manifestCall(op Operation, repo, reference, method string) call {
	return call{
		op:         op,
		repo:       repo,
		ref:        reference,
		method:     method,
		path:       c.repoPath(repo) + "/manifests/" + reference,
		header:     http.Header{"Accept": {acceptManifests}},
		okStatuses: []int{http.StatusOK},
	}
}

// Manifest returns a manifest by tag or by digest, and verifies its digest. Like Resolve, it returns
// ErrNotFound for a tag that an interrupted DeleteTag has left behind.
func (c *Client) Manifest(ctx context.Context, repo, reference string) (Manifest, error) {
	m, err := c.getManifest(ctx, repo, reference, c.pullScopes(repo))
	if err != nil {
		return Manifest{}, err
	}
	if err := c.finishInterruptedDeletion(ctx, repo, reference, m.Digest); err != nil {
		return Manifest{}, err
	}
	return m, nil
}

// getManifest reads a manifest with the given token scopes, and verifies its digest. If the error is
// ErrSchema1, it also returns the manifest, with the digest that the registry states.
func (c *Client) getManifest(ctx context.Context, repo, reference string, scopes []string) (Manifest, error) {
	if err := checkReference(repo, reference); err != nil {
		return Manifest{}, err
	}

	req := c.manifestCall(OpGetManifest, repo, reference, http.MethodGet)
	req.scopes = scopes
	resp, err := c.do(ctx, req)
	if err != nil {
		return Manifest{}, err
	}
	content, err := c.readAll(ctx, req, resp, MaxManifestBytes)
	if err != nil {
		return Manifest{}, err
	}

	if isHTML(resp.Header) {
		return Manifest{}, req.invalidResponse(resp, "" /* message */)
	}

	manifest := Manifest{MediaType: contentType(resp.Header), Digest: DigestOf(content), Content: content}
	if digests.IsSHA512(reference) {
		manifest.Digest = digests.Of(content, reference)
	}

	// The content must match the requested digest or, for a tag, the digest that the registry states.
	wantDigest := resp.Header.Get("Docker-Content-Digest")
	if isSupportedDigest(reference) {
		wantDigest = reference
	}
	if wantDigest != "" && !hasDigest(content, wantDigest) {
		return c.explainDigestMismatch(req, resp, manifest, wantDigest)
	}

	// If the Content-Type is not that of a manifest, the media type within the manifest is used.
	var inner struct {
		MediaType string `json:"mediaType"`
	}
	if err := json.Unmarshal(content, &inner); err != nil {
		return Manifest{}, req.invalidResponse(resp, "the manifest is not valid JSON: "+c.clean(err.Error()))
	}
	if !isManifestType(manifest.MediaType) && inner.MediaType != "" {
		manifest.MediaType = inner.MediaType
	}
	return manifest, nil
}

// explainDigestMismatch returns the result of getManifest for a manifest that does not match wantDigest. That is
// ErrDigest, except for a manifest in Docker's obsolete schema 1. Its digest does not cover its signatures, so a
// mismatch is normal. Such a manifest is returned with wantDigest, together with ErrSchema1.
func (c *Client) explainDigestMismatch(req call, resp *http.Response, m Manifest, wantDigest string) (Manifest, error) {
	// Only parsing reveals schema 1, because old registries send it as plain JSON.
	_, parseErr := ParseManifest(m)
	if errors.Is(parseErr, ErrSchema1) && ValidDigest(wantDigest) {
		m.Digest = wantDigest
		return m, fmt.Errorf("manifest %s of %s: %w", req.ref, req.repo, parseErr)
	}

	e := req.invalidResponse(resp, fmt.Sprintf("the content has digest %s, not %s", m.Digest, c.clean(wantDigest)))
	e.kind = ErrDigest
	return Manifest{}, e
}

func contentType(h http.Header) string { return oci.MediaType(h) }
