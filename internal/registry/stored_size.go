package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http2"
)

// Harbor answers a blob's HEAD from a cache, with the size of the last upload. Only a read reaches its storage.

const (
	// maxWholeRead is the largest blob that is read to its end if the registry ignores the range.
	maxWholeRead = 1 << 20
	// lastByteTimeout bounds the read of a last byte. Some registries read the whole blob for it, and a firewall may drop the
	// packets to the storage. A damaged file fails at once.
	lastByteTimeout = 5 * time.Second
	// After a read that has shown nothing, StoredSize reads no blob for as long as such reads have been failing, within
	// these bounds. So a registry that was only slow for a moment is soon checked again.
	minReadPause = 15 * time.Second
	maxReadPause = 10 * time.Minute
)

// ErrCutShort means that a registry lists a blob, and has failed to send its last byte. The file may be damaged.
var ErrCutShort = errors.New("the registry does not send the end of the blob")

// StoredSize is StatBlob for a blob that should have a size. It reads the last byte, and returns the size that the
// registry states, also with ErrCutShort. If the read fails without a sign of damage or of an outage, the stated size counts.
func StoredSize(ctx context.Context, c *Client, repo, digest string, size int64) (int64, error) {
	if size <= 0 || c.lastByteReads.isPaused() {
		return c.StatBlob(ctx, repo, digest)
	}
	if err := checkDigest(repo, digest); err != nil {
		return 0, err
	}

	readCtx, cancel := context.WithTimeout(ctx, lastByteTimeout)
	defer cancel()
	statedSize, readErr := c.readLastByte(readCtx, repo, digest, size)
	if readErr == nil {
		c.lastByteReads.noteSuccess()
		return statedSize, nil
	}

	atStorage := errors.As(readErr, new(*RedirectError))
	isMissing := errors.Is(readErr, ErrNotFound)
	isAnswer := !atStorage && (isMissing || asksToWait(readErr))
	if isAnswer || ctx.Err() != nil {
		return 0, markSHA512Refusal(digest, readErr)
	}

	// This fails if the registry is down. And after an upload to a full disk, Harbor fails to read a blob that its HEAD
	// does not find.
	statedSize, err := c.StatBlob(ctx, repo, digest)
	if err != nil {
		return 0, err
	}

	if !atStorage && IsInternal(readErr) && !c.startsSending(readCtx, repo, digest) {
		return 0, readErr // its storage is down, and its cache has answered
	}
	mayBeCut := !atStorage && (MayBeDamage(readErr) || IsInternal(readErr))
	if mayBeCut || isMissing {
		return statedSize, fmt.Errorf("blob %s: %w", digest, ErrCutShort)
	}

	if c.lastByteReads.noteFailure() {
		c.log.Warn("the last byte of a blob can't be read, so damaged files may go unnoticed", "error", readErr)
	}
	return statedSize, nil
}

// asksToWait reports whether the registry has said that it can't serve now.
func asksToWait(err error) bool {
	e, isRegistryErr := errors.AsType[*Error](err)
	isOutage := isRegistryErr && e.Status == http.StatusServiceUnavailable
	return isOutage || errors.Is(err, ErrTooMany)
}

// startsSending reports whether the registry begins to send a blob that is asked for without a range.
func (c *Client) startsSending(ctx context.Context, repo, digest string) bool {
	req := c.blobCall(OpStatBlob, repo, digest, http.MethodGet)
	req.okStatuses = []int{http.StatusOK}
	resp, err := c.do(ctx, req)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return true
}

// lastByteReads remembers that reads of last bytes have failed without a result.
type lastByteReads struct {
	mu           sync.Mutex
	failingSince time.Time // zero after a read that has succeeded
	pausedUntil  time.Time
}

func (r *lastByteReads) isPaused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Now().Before(r.pausedUntil)
}

func (r *lastByteReads) noteSuccess() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failingSince = time.Time{}
}

// noteFailure begins a pause. It returns false if a concurrent read has begun one.
func (r *lastByteReads) noteFailure() bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := time.Now()
	if now.Before(r.pausedUntil) {
		return false
	}
	if r.failingSince.IsZero() {
		r.failingSince = now
	}
	pause := max(now.Sub(r.failingSince), minReadPause)
	r.pausedUntil = now.Add(min(pause, maxReadPause))
	return true
}

// readLastByte reads the last byte of a blob, and returns the size that the response states. Of a large blob that comes
// whole, it reads only the beginning.
func (c *Client) readLastByte(ctx context.Context, repo, digest string, size int64) (statedSize int64, err error) {
	req := c.blobCall(OpStatBlob, repo, digest, http.MethodGet)
	req.header = http.Header{"Range": {rangeHeader(size-1, 1)}}
	req.okStatuses = []int{http.StatusOK, http.StatusPartialContent, http.StatusRequestedRangeNotSatisfiable}
	resp, err := c.do(ctx, req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	length := int64(1)
	switch {
	case resp.StatusCode == http.StatusRequestedRangeNotSatisfiable:
		return 0, io.ErrUnexpectedEOF
	case isHTML(resp.Header) && resp.Request.URL.Host == c.base.Host:
		return 0, req.invalidResponse(resp, "")
	case resp.StatusCode == http.StatusOK:
		statedSize = resp.ContentLength
		length = min(size, maxWholeRead)
	default:
		statedSize = rangeTotal(resp.Header.Get("Content-Range"))
	}
	if _, err := io.Copy(io.Discard, &blobReader{client: c, ctx: ctx, req: req, body: resp.Body, remaining: length}); err != nil {
		return 0, err
	}
	if statedSize < 0 {
		return c.StatBlob(ctx, repo, digest)
	}
	return statedSize, nil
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
	e, isRegistryErr := errors.AsType[*Error](err)
	isClosed := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) || isStreamReset(err)
	return isClosed || isRegistryErr && e.Status == http.StatusBadGateway
}

// IsInternal reports whether the registry has answered with status 500.
func IsInternal(err error) bool {
	e, isRegistryErr := errors.AsType[*Error](err)
	return isRegistryErr && e.Status == http.StatusInternalServerError
}

// isStreamReset reports whether a server has ended a response of HTTP/2 early.
func isStreamReset(err error) bool { return errors.As(err, new(http2.StreamError)) }
