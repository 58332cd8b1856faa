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
	// endTimeout bounds the read of a last byte. Some registries read the whole blob for it, and a firewall may drop the
	// packets to the storage. A damaged file fails at once.
	endTimeout = 5 * time.Second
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
	if size <= 0 || c.endReads.isPaused() {
		return c.StatBlob(ctx, repo, digest)
	}
	if err := checkDigest(repo, digest); err != nil {
		return 0, err
	}

	readCtx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()
	stated, readErr := c.readEnd(readCtx, repo, digest, size)
	if readErr == nil {
		c.endReads.noteSuccess()
		return stated, nil
	}

	atStorage := errors.As(readErr, new(*RedirectError))
	isMissing := errors.Is(readErr, ErrNotFound)
	isAnswer := !atStorage && (isMissing || asksToWait(readErr))
	if isAnswer || ctx.Err() != nil {
		return 0, markLongDigest(digest, readErr)
	}

	// This fails if the registry is down. And after an upload to a full disk, Harbor fails to read a blob that its HEAD
	// does not find.
	stated, err := c.StatBlob(ctx, repo, digest)
	if err != nil {
		return 0, err
	}

	if !atStorage && IsInternal(readErr) && !c.sendsStart(readCtx, repo, digest) {
		return 0, readErr // its storage is down, and its cache has answered
	}
	mayBeCut := !atStorage && (MayBeDamage(readErr) || IsInternal(readErr))
	if mayBeCut || isMissing {
		return stated, fmt.Errorf("blob %s: %w", digest, ErrCutShort)
	}

	if c.endReads.noteFailure() {
		c.log.Warn("the last byte of a blob can't be read, so damaged files may go unnoticed", "error", readErr)
	}
	return stated, nil
}

// asksToWait reports whether the registry has said that it can't serve now.
func asksToWait(err error) bool {
	e, isAnswer := errors.AsType[*Error](err)
	isOutage := isAnswer && e.Status == http.StatusServiceUnavailable
	return isOutage || errors.Is(err, ErrTooMany)
}

// sendsStart reports whether the registry begins to send a blob that is asked for without a range.
func (c *Client) sendsStart(ctx context.Context, repo, digest string) bool {
	in := c.blobCall(OpStatBlob, repo, digest, http.MethodGet)
	in.want = []int{http.StatusOK}
	resp, err := c.do(ctx, in)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return true
}

// endReads remembers that reads of last bytes have failed without a result.
type endReads struct {
	mu           sync.Mutex
	failingSince time.Time // zero after a read that has succeeded
	pausedUntil  time.Time
}

func (r *endReads) isPaused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Now().Before(r.pausedUntil)
}

func (r *endReads) noteSuccess() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failingSince = time.Time{}
}

// noteFailure begins a pause. It returns false if a concurrent read has begun one.
func (r *endReads) noteFailure() bool {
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
		stated = resp.ContentLength
		length = min(size, maxWholeRead)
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
