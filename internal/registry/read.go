package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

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

	// A rule forbids the pull and the digest is unknown, so the refusal becomes the error.
	if desc == nil && err == nil {
		return nil, refusal
	}
	return desc, err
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
		if c.isHarbor {
			// The error is ignored, because the account may lack the right to read artifacts.
			desc, _ = c.harborArtifact(ctx, repo, reference)
		}
		return desc, err, nil
	}

	// A tag that an interrupted DeleteTag has left behind counts as missing.
	if err == nil {
		err = c.finishInterruptedDeletion(ctx, repo, reference, desc.GetDigest())
	}
	if err != nil {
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
	if digests.IsSHA512(reference) || !isComplete {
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

	manifest := Manifest{MediaType: contentType(resp.Header), Digest: DigestOf(content), Content: content}
	wantDigest := resp.Header.Get("Docker-Content-Digest")
	if isSupportedDigest(reference) {
		wantDigest = reference
	}
	if isHTML(resp.Header) {
		return Manifest{}, req.invalidResponse(resp, "")
	}
	if digests.IsSHA512(reference) {
		manifest.Digest = digests.Of(content, reference)
	}

	if wantDigest != "" && !hasDigest(content, wantDigest) {
		// The digest of a schema 1 manifest does not cover its signatures, so a mismatch is normal there:
		// report ErrSchema1 instead of ErrDigest. Only parsing reveals such a manifest, because old registries
		// send it as plain JSON.
		if _, err := ParseManifest(manifest); errors.Is(err, ErrSchema1) && ValidDigest(wantDigest) {
			manifest.Digest = wantDigest
			return manifest, fmt.Errorf("manifest %s of %s: %w", reference, repo, err)
		}
		message := fmt.Sprintf("the content has digest %s, not %s", manifest.Digest, c.clean(wantDigest))
		e := req.invalidResponse(resp, message)
		e.kind = ErrDigest
		return Manifest{}, e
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

func contentType(h http.Header) string { return oci.MediaType(h) }

// blobCall returns the call that reads a blob with the given method.
func (c *Client) blobCall(op Operation, repo, digest, method string) call {
	return call{
		op:         op,
		repo:       repo,
		ref:        digest,
		method:     method,
		path:       c.repoPath(repo) + "/blobs/" + digest,
		scopes:     c.pullScopes(repo),
		okStatuses: []int{http.StatusOK},
	}
}

// StatBlob returns the size of a blob. It returns ErrNotFound if the repository lacks the blob.
func (c *Client) StatBlob(ctx context.Context, repo, digest string) (int64, error) {
	if err := checkDigest(repo, digest); err != nil {
		return 0, err
	}

	req := c.blobCall(OpStatBlob, repo, digest, http.MethodHead)
	resp, err := c.do(ctx, req)
	if err != nil {
		return 0, markSHA512Refusal(digest, err)
	}
	closeBody(resp)
	if resp.ContentLength < 0 || isHTML(resp.Header) {
		return 0, req.invalidResponse(resp, "the response has no size")
	}
	return resp.ContentLength, nil
}

// OpenBlob returns a reader for length bytes of a blob, starting at offset off. If length is negative, it
// reads to the end of the blob. The reader returns exactly the requested bytes, or an error. It does not
// verify the digest, because a part of a blob has none.
func (c *Client) OpenBlob(ctx context.Context, repo, digest string, off, length int64) (io.ReadCloser, error) {
	if err := checkDigest(repo, digest); err != nil {
		return nil, err
	}
	if off < 0 {
		return nil, fmt.Errorf("get blob %s@%s: offset %d: %w", repo, digest, off, ErrInvalid)
	}
	if length == 0 {
		return http.NoBody, nil
	}

	req := c.blobCall(OpGetBlob, repo, digest, http.MethodGet)
	if off > 0 || length > 0 {
		req.okStatuses = []int{http.StatusOK, http.StatusPartialContent}
		req.header = http.Header{"Range": {rangeHeader(off, length)}}
	}
	resp, err := c.do(ctx, req)
	var e *Error
	if errors.As(err, &e) && e.Status == http.StatusRequestedRangeNotSatisfiable && length < 0 {
		// Not every registry supports a range without an end, so request the whole blob.
		req.header = nil
		req.okStatuses = []int{http.StatusOK}
		resp, err = c.do(ctx, req)
	}

	if err != nil {
		return nil, err
	}
	return c.openRange(ctx, req, resp, off, length)
}

// rangeHeader returns the Range header for length bytes at offset off. A negative length means the rest of the
// blob.
func rangeHeader(off, length int64) string {
	if length < 0 {
		return fmt.Sprintf("bytes=%d-", off)
	}
	return fmt.Sprintf("bytes=%d-%d", off, off+length-1)
}

// openRange returns a reader for the requested bytes of a blob, given the response to the request for them. It
// also works if the registry has ignored the Range header.
func (c *Client) openRange(ctx context.Context, req call, resp *http.Response, off,
	length int64) (io.ReadCloser, error) {
	if isHTML(resp.Header) && resp.Request.URL.Host == c.baseURL.Host {
		closeBody(resp)
		return nil, req.invalidResponse(resp, "")
	}

	reader := &blobReader{client: c, ctx: ctx, req: req, body: resp.Body, remaining: length}
	if resp.StatusCode == http.StatusPartialContent {
		start, ok := rangeStart(resp.Header.Get("Content-Range"))
		if !ok || start != off {
			closeBody(resp)
			return nil, req.invalidResponse(resp, fmt.Sprintf(
				"asked for bytes from %d on, the answer has range %q", off,
				c.clean(resp.Header.Get("Content-Range"))))
		}
		if length < 0 {
			reader.remaining = resp.ContentLength
		}
		return reader, nil
	}

	// The registry sends the whole blob, so the bytes before the offset are skipped.
	if resp.ContentLength >= 0 && off > resp.ContentLength {
		closeBody(resp)
		return nil, req.invalidResponse(resp, fmt.Sprintf("offset %d is after the end of the blob at %d", off,
			resp.ContentLength))
	}
	if _, err := io.CopyN(io.Discard, resp.Body, off); err != nil {
		resp.Body.Close()
		return nil, c.requestError(ctx, req, &requestTrace{}, err)
	}
	if length < 0 && resp.ContentLength >= 0 {
		reader.remaining = resp.ContentLength - off
	}
	return reader, nil
}

// rangeStart returns the first offset in a Content-Range header, such as the 5 in "bytes 5-9/20".
func rangeStart(s string) (int64, bool) {
	s, ok := strings.CutPrefix(s, "bytes ")
	if !ok {
		return 0, false
	}
	first, _, ok := strings.Cut(s, "-")
	n, err := strconv.ParseInt(first, 10, 64)
	return n, ok && err == nil
}

// blobReader reads a blob from the body of a response. It returns exactly the requested bytes, or an error
// other than io.EOF.
type blobReader struct {
	client *Client
	ctx    context.Context
	req    call
	body   io.ReadCloser
	// remaining is the number of bytes still to read. It is negative if that number is not known.
	remaining int64
}

func (r *blobReader) Read(p []byte) (int, error) {
	if r.remaining == 0 {
		return 0, io.EOF
	}
	if r.remaining > 0 && int64(len(p)) > r.remaining {
		p = p[:r.remaining]
	}

	n, err := r.body.Read(p)
	if r.remaining > 0 {
		r.remaining -= int64(n)
		if err == io.EOF && r.remaining > 0 {
			err = io.ErrUnexpectedEOF
		}
		if r.remaining == 0 {
			return n, nil
		}
	}

	if err != nil && err != io.EOF {
		err = r.client.requestError(r.ctx, r.req, &requestTrace{}, err)
	}
	return n, err
}

func (r *blobReader) Close() error { return r.body.Close() }
