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

// Harbor answers a HEAD request for a blob from a cache, with the size of the last upload. Only a read reaches
// its storage. So StoredSize reads the last byte of a blob, to find out whether the storage has the whole
// file.

const (
	// maxWholeRead is the size of the largest blob that is read to its end if the registry ignores the Range
	// header.
	maxWholeRead = 1 << 20
	// lastByteTimeout limits each of the two reads of the last byte. Some registries read the whole blob to serve
	// that byte, and a firewall may drop the packets to the storage. The read of a damaged file fails at once.
	lastByteTimeout = 4 * time.Second
	// minReadPause and maxReadPause limit the pause that follows an inconclusive read, which has neither
	// succeeded nor shown damage. During the pause, StoredSize reads no blobs. The pause lasts as long as such
	// reads have been failing, so a registry that was only slow for a moment is soon checked again.
	minReadPause = 15 * time.Second
	maxReadPause = 10 * time.Minute
)

// ErrCutShort means that a registry lists a blob, but has failed to send its last byte. The file may be
// damaged.
var ErrCutShort = errors.New("the registry does not send the end of the blob")

// StoredSize is like StatBlob, but also checks that the registry can send the blob's last byte. size is the
// expected size of the blob. The result is the size that the registry states, even if the error is
// ErrCutShort.
//
// If the read fails, there are three outcomes:
//
//   - The registry lacks the blob, is busy or is down: StoredSize returns that error.
//   - The failure looks like a damaged file: it returns ErrCutShort.
//   - Two reads are inconclusive: it trusts the stated size, and returns no error.
//
// For a while after that, and if size is not positive, StoredSize only calls StatBlob.
func StoredSize(ctx context.Context, c *Client, repo, digest string, size int64) (int64, error) {
	if size <= 0 || c.lastByteReads.isPaused() {
		return c.StatBlob(ctx, repo, digest)
	}
	if err := checkDigest(repo, digest); err != nil {
		return 0, err
	}

	// The first read may have failed only because the registry was out of reach for a moment.
	statedSize, err := c.checkLastByte(ctx, repo, digest, size)
	if errors.Is(err, errInconclusive) {
		statedSize, err = c.checkLastByte(ctx, repo, digest, size)
	}
	if !errors.Is(err, errInconclusive) {
		return statedSize, err
	}

	// Pause further reads, and trust the stated size.
	if beganPause := c.lastByteReads.noteFailure(); beganPause {
		c.log.Warn("the last byte of a blob can't be read, so damaged files may go unnoticed", "error", err)
	}
	return statedSize, nil
}

// errInconclusive means that a read has neither succeeded nor shown damage, although the registry has answered afterwards.
var errInconclusive = errors.New("the read is inconclusive")

// checkLastByte makes one attempt of StoredSize. It also returns the stated size with errInconclusive.
func (c *Client) checkLastByte(ctx context.Context, repo, digest string, size int64) (int64, error) {
	readCtx, cancel := context.WithTimeout(ctx, lastByteTimeout)
	defer cancel()
	statedSize, readErr := c.readLastByte(readCtx, repo, digest, size)
	if readErr == nil {
		c.lastByteReads.noteSuccess()
		return statedSize, nil
	}

	if registryLacksBlobOrIsBusy(readErr) || ctx.Err() != nil {
		return 0, markSHA512Refusal(digest, readErr)
	}

	// Check with a HEAD request that the registry is up and lists the blob. In Harbor, this request also fails
	// for a blob whose upload hit a full disk.
	statedSize, err := c.StatBlob(ctx, repo, digest)
	if err != nil {
		return 0, err
	}

	// The registry answers 500 for a damaged file, but also while its storage is down. The HEAD request does not
	// distinguish these, because it may be answered from a cache. A read of the beginning of the blob does.
	registryAnswered500 := !isFromStorage(readErr) && IsInternal(readErr)
	if registryAnswered500 && !c.startsSending(readCtx, repo, digest) {
		return 0, readErr
	}
	if suggestsDamagedFile(readErr) {
		return statedSize, fmt.Errorf("blob %s: %w", digest, ErrCutShort)
	}
	return statedSize, fmt.Errorf("%w: %w", errInconclusive, readErr)
}

// isFromStorage reports whether a read has failed at the storage to which the registry has redirected it, and not
// at the registry itself.
func isFromStorage(readErr error) bool {
	_, ok := errors.AsType[*RedirectError](readErr)
	return ok
}

// registryLacksBlobOrIsBusy reports whether the registry itself has answered a read by saying that the blob is
// missing, or that the client must wait.
func registryLacksBlobOrIsBusy(readErr error) bool {
	if isFromStorage(readErr) {
		return false
	}
	return errors.Is(readErr, ErrNotFound) || asksToWait(readErr)
}

// suggestsDamagedFile reports whether the failed read of a blob that the registry lists points to a damaged file.
func suggestsDamagedFile(readErr error) bool {
	if isFromStorage(readErr) {
		return errors.Is(readErr, ErrNotFound) // The storage has lost the file.
	}
	return MayBeDamage(readErr) || IsInternal(readErr)
}

// asksToWait reports whether the registry has answered that it can't serve requests now.
func asksToWait(err error) bool {
	e, isRegistryErr := errors.AsType[*Error](err)
	isOutage := isRegistryErr && e.Status == http.StatusServiceUnavailable
	return isOutage || errors.Is(err, ErrTooMany)
}

// startsSending reports whether the registry begins to send a blob that is requested without a range.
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

// lastByteReads tracks the inconclusive reads of StoredSize, and pauses further reads after such a read.
type lastByteReads struct {
	mu sync.Mutex
	// failingSince is the time of the first inconclusive read since the last success. It is zero after a
	// success.
	failingSince time.Time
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

// noteFailure records an inconclusive read and begins a pause. beganPause is false if a concurrent read has
// already begun one.
func (r *lastByteReads) noteFailure() (beganPause bool) {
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

// readLastByte reads the last byte of a blob of the given size, and returns the size that the response states.
// If the registry ignores the range and sends the whole blob, it reads at most maxWholeRead bytes.
func (c *Client) readLastByte(ctx context.Context, repo, digest string, size int64) (statedSize int64, err error) {
	req := c.blobCall(OpStatBlob, repo, digest, http.MethodGet)
	req.header = http.Header{"Range": {rangeHeader(size-1, 1)}}
	req.okStatuses = []int{http.StatusOK, http.StatusPartialContent, http.StatusRequestedRangeNotSatisfiable}
	resp, err := c.do(ctx, req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()

	if resp.StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return 0, io.ErrUnexpectedEOF // The stored blob is shorter than size.
	}
	if isHTML(resp.Header) && resp.Request.URL.Host == c.baseURL.Host {
		// A web page from the registry's own address, such as a login page, is no blob.
		return 0, req.invalidResponse(resp, "" /* message */)
	}

	var length int64
	if ignoredRange := resp.StatusCode == http.StatusOK; ignoredRange {
		statedSize = resp.ContentLength
		length = min(size, maxWholeRead)
	} else {
		statedSize = rangeTotal(resp.Header.Get("Content-Range"))
		length = 1
	}

	reader := &blobReader{client: c, ctx: ctx, req: req, body: resp.Body, remaining: length}
	if _, err := io.Copy(io.Discard, reader); err != nil {
		return 0, err
	}

	// The response states no size, so ask for the size separately.
	if statedSize < 0 {
		return c.StatBlob(ctx, repo, digest)
	}
	return statedSize, nil
}

// rangeTotal returns the total size in a Content-Range header, such as the 20 in "bytes 5-9/20". It returns -1
// if the header has none.
func rangeTotal(s string) int64 {
	_, total, _ := strings.Cut(s, "/")
	n, err := strconv.ParseInt(total, 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// MayBeDamage reports whether a read of a blob has failed in the way that it does when the registry's file is
// too short. The registry then closes the connection. If a proxy in front of it has sent nothing yet, the
// proxy answers with 502.
func MayBeDamage(err error) bool {
	e, isRegistryErr := errors.AsType[*Error](err)
	isClosed := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) || isStreamReset(err)
	isBadGateway := isRegistryErr && e.Status == http.StatusBadGateway
	return isClosed || isBadGateway
}

// IsInternal reports whether the registry has answered with status 500.
func IsInternal(err error) bool {
	e, isRegistryErr := errors.AsType[*Error](err)
	return isRegistryErr && e.Status == http.StatusInternalServerError
}

// isStreamReset reports whether a server has aborted an HTTP/2 response.
func isStreamReset(err error) bool { return errors.As(err, new(http2.StreamError)) }
