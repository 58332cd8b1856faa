package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
)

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
	readsToEnd := length < 0
	isWholeBlob := off == 0 && readsToEnd
	if !isWholeBlob {
		req.okStatuses = []int{http.StatusOK, http.StatusPartialContent}
		req.header = http.Header{"Range": {rangeHeader(off, length)}}
	}
	resp, err := c.do(ctx, req)
	if readsToEnd && refusesRange(err) {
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

// refusesRange reports whether the registry has refused the Range header of a request.
func refusesRange(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Status == http.StatusRequestedRangeNotSatisfiable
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
// also works if the registry has ignored the Range header. After an error, the response is closed.
func (c *Client) openRange(ctx context.Context, req call, resp *http.Response, off,
	length int64) (io.ReadCloser, error) {
	// A web page from the registry's own address is no blob. After a redirect to another host, the content type
	// is not checked.
	if isHTML(resp.Header) && resp.Request.URL.Host == c.baseURL.Host {
		closeBody(resp)
		return nil, req.invalidResponse(resp, "" /* message */)
	}

	rest, err := c.advanceBodyTo(ctx, req, resp, off)
	if err != nil {
		return nil, err
	}
	if length < 0 {
		length = rest
	}
	return &blobReader{client: c, ctx: ctx, req: req, body: resp.Body, remaining: length}, nil
}

// advanceBodyTo makes sure that the next byte of the response's body is the blob's byte at offset off. rest is the
// number of bytes that the body has from there, or -1 if that is not known. After an error, the response is closed.
func (c *Client) advanceBodyTo(ctx context.Context, req call, resp *http.Response, off int64) (rest int64, err error) {
	if resp.StatusCode == http.StatusPartialContent {
		contentRange := resp.Header.Get("Content-Range")
		if start, ok := rangeStart(contentRange); !ok || start != off {
			closeBody(resp)
			return 0, req.invalidResponse(resp, fmt.Sprintf(
				"asked for bytes from %d on, the answer has range %q", off, c.clean(contentRange)))
		}
		return resp.ContentLength, nil
	}

	// The registry sends the whole blob, so the bytes before the offset are skipped.
	isSizeKnown := resp.ContentLength >= 0
	if isSizeKnown && off > resp.ContentLength {
		closeBody(resp)
		return 0, req.invalidResponse(resp, fmt.Sprintf("offset %d is after the end of the blob at %d", off,
			resp.ContentLength))
	}
	if _, err := io.CopyN(io.Discard, resp.Body, off); err != nil {
		resp.Body.Close()
		return 0, c.requestError(ctx, req, &requestTrace{}, err)
	}
	if !isSizeKnown {
		return -1, nil
	}
	return resp.ContentLength - off, nil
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

// blobReader reads a blob from the body of a response. It returns io.EOF only after all requested bytes. If the
// body ends earlier, it returns another error.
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
	if r.remaining < 0 {
		// The size is not known, so the blob ends where the body ends.
		n, err := r.body.Read(p)
		return n, r.describeError(err)
	}

	if int64(len(p)) > r.remaining {
		p = p[:r.remaining]
	}
	n, err := r.body.Read(p)
	r.remaining -= int64(n)
	if r.remaining == 0 {
		return n, nil // All requested bytes have arrived, so an error no longer matters.
	}
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return n, r.describeError(err)
}

// describeError turns an error of the body into an error that names the request. It keeps nil and io.EOF.
func (r *blobReader) describeError(err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	return r.client.requestError(r.ctx, r.req, &requestTrace{}, err)
}

func (r *blobReader) Close() error { return r.body.Close() }
