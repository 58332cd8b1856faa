package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http2"
)

// Harbor answers a blob's HEAD from a cache, with the size of the last upload. Only a read reaches its storage.

const (
	// maxWholeRead is the largest blob that is read to its end if the registry ignores the range.
	maxWholeRead = 1 << 20
	// storagePause is how long StoredSize does not try a storage again that refuses this client, or can't be reached.
	storagePause = 10 * time.Minute
)

// ErrCutShort means that a registry lists a blob, and has failed to send its last byte. The file may be damaged.
var ErrCutShort = errors.New("the registry does not send the end of the blob")

// StoredSize is StatBlob for a blob that should have a size. It reads the last byte, and returns the size that the
// registry states, also with ErrCutShort.
func StoredSize(ctx context.Context, c *Client, repo, digest string, size int64) (int64, error) {
	failed := c.storageFailed.Load()
	isPaused := failed != nil && time.Since(*failed) < storagePause
	if size <= 0 || isPaused {
		return c.StatBlob(ctx, repo, digest)
	}
	if err := checkDigest(repo, digest); err != nil {
		return 0, err
	}
	stated, readErr := c.readEnd(ctx, repo, digest, size)
	atStorage := errors.As(readErr, new(*RedirectError))
	// After an upload to a full disk, Harbor fails to read a blob that its HEAD does not find.
	if !atStorage && !MayBeDamage(readErr) && !IsInternal(readErr) {
		return stated, markLongDigest(digest, readErr)
	}
	stated, err := c.StatBlob(ctx, repo, digest)
	switch {
	case err != nil:
		return 0, err
	case atStorage && !errors.Is(readErr, ErrNotFound): // a site that only receives need not reach the storage
		c.storageFailed.Store(new(time.Now()))
		c.log.Warn("the registry's storage can't be read, so damaged files may go unnoticed", "error", readErr)
		return stated, nil
	case IsInternal(readErr):
		return 0, readErr
	}
	return stated, fmt.Errorf("blob %s: %w", digest, ErrCutShort)
}

// readEnd reads the last byte of a blob, and returns the size that the response states. Of a large blob that comes
// whole, it reads only the beginning.
func (c *Client) readEnd(ctx context.Context, repo, digest string, size int64) (stated int64, err error) {
	in := c.blobCall(OpStatBlob, repo, digest, http.MethodGet)
	in.header = http.Header{"Range": {rangeOf(size-1, 1)}}
	in.want = []int{http.StatusOK, http.StatusPartialContent, http.StatusRequestedRangeNotSatisfiable}
	resp, err := c.do(ctx, in)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	length := int64(1)
	switch {
	case resp.StatusCode == http.StatusRequestedRangeNotSatisfiable:
		return 0, io.ErrUnexpectedEOF
	case isHTML(resp.Header) && resp.Request.URL.Host == c.base.Host:
		return 0, in.invalidResponse(resp, "")
	case resp.StatusCode == http.StatusOK:
		stated, length = resp.ContentLength, min(size, maxWholeRead)
	default:
		stated = rangeTotal(resp.Header.Get("Content-Range"))
	}
	if _, err := io.Copy(io.Discard, &blobReader{c: c, ctx: ctx, in: in, body: resp.Body, left: length}); err != nil {
		return 0, err
	}
	if stated < 0 {
		return c.StatBlob(ctx, repo, digest)
	}
	return stated, nil
}

// rangeTotal returns the 20 of "bytes 5-9/20", or -1.
func rangeTotal(s string) int64 {
	_, total, _ := strings.Cut(s, "/")
	n, err := strconv.ParseInt(total, 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// MayBeDamage reports whether a read of a blob has failed as it does for a file that is too short. The registry then
// closes the connection, and a proxy that has sent nothing yet answers with 502.
func MayBeDamage(err error) bool {
	e, isAnswer := errors.AsType[*Error](err)
	isClosed := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) || isStreamReset(err)
	return isClosed || isAnswer && e.Status == http.StatusBadGateway
}

// IsInternal reports whether the registry has answered with status 500.
func IsInternal(err error) bool {
	e, isAnswer := errors.AsType[*Error](err)
	return isAnswer && e.Status == http.StatusInternalServerError
}

// isStreamReset reports whether a server has ended a response of HTTP/2 early.
func isStreamReset(err error) bool { return errors.As(err, new(http2.StreamError)) }
