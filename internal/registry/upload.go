package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/wait"
)

// A blob is uploaded in a session at the registry: a POST opens the session, PATCH requests send parts of the blob,
// and a PUT with the digest closes it. Each response names the location (URL) for the next request.
//
// Registries and proxies differ in what they accept. An uploadStrategy therefore consists of a maximum size of a part
// and one of three modes, which are tried in this order:
//
//   - inParts: several requests, each with a range of the blob. Only this mode can resume a broken session.
//   - inOnePut: the closing PUT carries the whole blob.
//   - inOnePatch: one PATCH carries the whole blob, and the closing PUT is empty.
//
// The blob may still be arriving during the upload. A PassingSource is a source that can't hold the whole blob at
// once. It frees the bytes that the registry has received, so starting again means fetching them again.

const (
	// maxMounts is the maximum number of repositories that are tried as the source of a mount.
	maxMounts = 3
	// uploadTries is how many sessions a push opens with the same uploadStrategy before it gives up.
	uploadTries = 4
	// resumeTries is how often a session is resumed without making progress.
	resumeTries = 3

	// commitRate is the assumed minimum speed, in bytes per second, at which a registry processes a blob that
	// it has received completely. It hashes the blob, and may copy it within its object storage.
	commitRate = 4 << 20
	// confirmTimeout limits how long a blob may stay missing after the registry has announced that it will
	// store it. The processing time according to commitRate is added.
	confirmTimeout = 5 * time.Second
	// minConfirmPause and maxConfirmPause limit the pause between two checks for such a blob.
	minConfirmPause = 50 * time.Millisecond
	maxConfirmPause = time.Second

	// maxDemandedChunk is the largest minimum size of a part that the client accepts from a registry.
	maxDemandedChunk = 1 << 30
	// cancelTimeout limits the time for cleaning up after an abandoned upload.
	cancelTimeout = 5 * time.Second
)

// PushBlob pushes a blob into a repository. If possible, it mounts the blob from one of the repositories in
// mountFrom, which are given by their names in the registry. A mount reuses the registry's copy, and transfers
// no bytes. Otherwise it uploads the blob from src, which may still be arriving. No request is open while it
// waits for bytes, unless src is a PassingSource and the registry accepts no parts.
//
// If an upload session breaks, PushBlob resumes it if the registry supports that, and otherwise starts again
// from the first byte, a limited number of times. If the registry refuses uploads in parts, or the size of the
// parts, PushBlob sends the blob in another way, and remembers what has worked. After a failure it cancels the
// session, unless src is a PassingSource whose next push may continue it. Success means that the registry has
// accepted the digest.
func (c *Client) PushBlob(ctx context.Context, repo, digest string, src BlobSource,
	mountFrom ...string) (mounted bool, err error) {
	if err := checkDigest(repo, digest); err != nil {
		return false, err
	}
	for _, from := range mountFrom {
		if err := checkRepository(from); err != nil {
			return false, err
		}
	}
	if src.Size() < 0 {
		return false, fmt.Errorf("push blob %s@%s: size %d: %w", repo, digest, src.Size(), ErrInvalid)
	}
	return c.pushWithRetries(ctx, repo, digest, src, mountFrom)
}

// pushWithRetries implements PushBlob. Whenever an upload loses its session, it starts another upload, until
// uploadTries uploads have failed with the same strategy.
func (c *Client) pushWithRetries(ctx context.Context, repo, digest string, src BlobSource,
	mountFrom []string) (mounted bool, err error) {
	trial := &strategyTrial{uploadStrategy: c.uploadStrategies.get(time.Now())}
	failures := 0 // with the current strategy
	for {
		strategyBefore := trial.uploadStrategy
		attempt := c.newUpload(repo, digest, src, trial)
		mounted, err := attempt.run(ctx, mountFrom)
		if err == nil {
			if !mounted {
				c.uploadStrategies.record(time.Now(), trial.uploadStrategy)
			}
			return mounted, nil
		}

		if !attempt.shouldKeepSession(ctx, err) {
			attempt.abandon(ctx)
		}
		if ctx.Err() != nil || !errors.Is(err, errSessionLost) {
			return false, err
		}

		// The upload may have succeeded, and only the response to its last request was lost.
		size, statErr := c.StatBlob(ctx, repo, digest)
		if statErr == nil && size == src.Size() {
			return false, nil
		}

		if trial.uploadStrategy == strategyBefore {
			failures++
		} else {
			failures = 0 // The attempt has switched to a strategy that has not failed yet.
		}
		if failures == uploadTries {
			return false, err
		}

		c.log.Debug("upload begins again", "digest", digest, "error", err)
		pause := time.Duration(failures*failures) * 50 * time.Millisecond
		if err := wait.For(ctx, pause); err != nil {
			return false, canceledError(OpPushBlob, ctx)
		}
		// Only the first attempt tries to mount the blob.
		mountFrom = nil
	}
}

// errSessionLost marks an error that has ended an upload session, after which a new session may succeed.
var errSessionLost = errors.New("upload session lost")

// sessionError wraps an error so that it also matches errSessionLost. The message stays the same.
type sessionError struct{ error }

func (e sessionError) Is(target error) bool { return target == errSessionLost }
func (e sessionError) Unwrap() error        { return e.error }

// upload is one attempt to push a blob, with one upload session at the registry.
type upload struct {
	client       *Client
	repo, digest string
	src          BlobSource
	// passingSource is src if that is a PassingSource, which can't hold the whole blob at once. It is nil
	// otherwise.
	passingSource PassingSource
	size          int64

	// strategyTrial determines how the blob is split into requests (mode and maxPartSize). All attempts of one
	// push share it.
	*strategyTrial

	// location is the path and query for the session's next request. It is empty while no session is open.
	location string
	// minChunk is the minimum size of a part that the registry demands, or 0.
	minChunk int64
	// offset is the number of bytes that the registry has acknowledged.
	offset int64

	// resumes counts the attempts to resume the session since it last made progress.
	resumes int
	// resumed is true if the session was continued at an offset that the registry reported.
	resumed bool
	// positionUnreliable is true if the registry has reported a wrong number of received bytes, so that the
	// session can't be resumed.
	positionUnreliable bool
	// bodyStarted is true if the last request had started to send its body.
	bodyStarted bool
}

func (c *Client) newUpload(repo, digest string, src BlobSource, trial *strategyTrial) *upload {
	passingSource, _ := src.(PassingSource)
	return &upload{
		client:        c,
		repo:          repo,
		digest:        digest,
		src:           src,
		passingSource: passingSource,
		size:          src.Size(),
		strategyTrial: trial,
	}
}

// hasSession reports whether a session is open at the registry.
func (u *upload) hasSession() bool { return u.location != "" }

// newCall returns the call for a request of this upload.
func (u *upload) newCall(method, path string, okStatuses ...int) call {
	return call{
		op:         OpPushBlob,
		repo:       u.repo,
		ref:        u.digest,
		method:     method,
		path:       path,
		okStatuses: okStatuses,
		scopes:     u.client.pushScopes(u.repo),
	}
}

// run mounts or uploads the blob. If the error matches errSessionLost, another attempt may succeed.
func (u *upload) run(ctx context.Context, mountFrom []string) (mounted bool, err error) {
	if mounted, err = u.mount(ctx, mountFrom); mounted || err != nil {
		return mounted, err
	}

	// For a PassingSource, continue the session that an earlier push has left open.
	if err := u.resumeOrOpenSession(ctx); err != nil {
		return false, err
	}

	available, err := u.waitForBytes(ctx, 0 /* available */, u.bytesBeforeOpening())
	if err != nil {
		return false, err
	}
	// A failed mount or the step for a PassingSource may have opened the session already.
	if !u.hasSession() {
		if err := u.openSession(ctx); err != nil {
			return false, err
		}
	}
	return false, u.sendRest(ctx, available)
}

// sendRest sends the blob from u.offset to its end, and closes the session. available is the number of bytes that
// the source is known to have from u.offset onwards.
func (u *upload) sendRest(ctx context.Context, available int64) (err error) {
	for {
		minSize, maxSize := u.requestSizeBounds()
		available, err = u.waitForBytes(ctx, available, minSize)
		if err != nil {
			return err
		}
		availableEnd := u.offset + available

		closed, err := u.sendNext(ctx, u.nextRequestSize(available, minSize, maxSize))
		if err != nil {
			return err
		}
		if closed {
			return nil
		}
		available = max(0, availableEnd-u.offset) // sendNext has moved u.offset.
	}
}

// sendNext sends one request with the next n bytes, and moves u.offset to the byte with which the upload continues.
// closed is true if that request has completed the upload. A failed request is no error if the session continues.
func (u *upload) sendNext(ctx context.Context, n int64) (closed bool, err error) {
	if u.isLastRequest(n) {
		if err := u.commit(ctx, n); err != nil {
			return false, u.continueAfter(ctx, n, err)
		}
		return true, nil
	}

	if err := u.patch(ctx, n); err != nil {
		return false, u.continueAfter(ctx, n, err)
	}
	u.offset += n
	u.resumes = 0
	u.largestAccepted = max(u.largestAccepted, n)
	u.reportProgress()
	return false, nil
}

// isLastRequest reports whether the request with the next n bytes closes the session.
func (u *upload) isLastRequest(n int64) bool {
	if u.mode == inOnePatch && n != 0 {
		return false // In this mode, the closing request must be empty.
	}
	return u.offset+n == u.size
}

// continueAfter tries to continue the session after a request with n bytes has failed with cause. It returns nil
// if that is possible. The registry may have kept some of the bytes, which then count as progress.
func (u *upload) continueAfter(ctx context.Context, n int64, cause error) error {
	offsetBefore := u.offset
	if err := u.handleFailure(ctx, n, cause); err != nil {
		return err
	}
	if u.offset > offsetBefore {
		u.reportProgress()
	}
	return nil
}

// bytesBeforeOpening returns how many bytes of the blob must have arrived before the session is opened.
func (u *upload) bytesBeforeOpening() int64 {
	if u.mode == inParts || u.streamsWholeBlob() {
		return 1
	}
	return u.size
}

// streamsWholeBlob reports whether one request carries the whole blob while it is still arriving. That is needed
// if the registry accepts no parts, and the source can't hold all bytes.
func (u *upload) streamsWholeBlob() bool {
	return u.passingSource != nil && u.mode != inParts
}

// requestSizeBounds returns how many bytes must have arrived before the next request, and how many that
// request may carry. The last request of a blob may be smaller than the minimum. Parts are preferably
// multiples of PartBytes, which a registry stores most efficiently in S3.
func (u *upload) requestSizeBounds() (minSize, maxSize int64) {
	if u.streamsWholeBlob() {
		return 1, u.size
	}
	if u.mode != inParts {
		return u.size, u.size
	}

	// The configuration and earlier refusals limit a part, but the minimum that the registry demands wins.
	maxSize = u.client.chunkBytes
	if u.maxPartSize > 0 {
		maxSize = min(maxSize, u.maxPartSize)
	}
	maxSize = max(maxSize, u.minChunk)
	if u.passingSource != nil {
		maxSize = min(maxSize, u.maxPassingPart()) // A larger part would never be available at once.
	}

	// Wait for the registry's minimum, rounded up to a multiple of PartBytes.
	roundedMinChunk := (u.minChunk + PartBytes - 1) / PartBytes * PartBytes
	minSize = max(PartBytes, roundedMinChunk)
	return min(minSize, maxSize), maxSize
}

// nextRequestSize returns how many bytes the next request carries. Except at the end of the blob, that is a
// multiple of PartBytes if the bounds allow it.
func (u *upload) nextRequestSize(available, minSize, maxSize int64) int64 {
	if u.streamsWholeBlob() {
		return u.size // The request waits for the bytes that are not available yet.
	}

	n := min(available, maxSize)
	rounded := n - n%PartBytes
	if u.offset+n < u.size && rounded >= minSize {
		return rounded
	}
	return n
}

// waitForBytes blocks until the source has the needed number of bytes from u.offset onwards, or the whole rest
// of the blob. available is the number of such bytes that the source is already known to have. It returns the
// new number.
func (u *upload) waitForBytes(ctx context.Context, available, needed int64) (int64, error) {
	for available < needed && u.offset+available < u.size {
		n, err := u.src.Wait(ctx, u.offset+available)
		if err != nil {
			return 0, fmt.Errorf("push blob %s@%s: waiting for its bytes: %w", u.repo, u.digest, err)
		}
		if n <= 0 {
			return 0, fmt.Errorf("push blob %s@%s: its source ends at %d of %d bytes: %w", u.repo, u.digest,
				u.offset+available, u.size, io.ErrUnexpectedEOF)
		}
		available += n
	}
	return min(available, u.size-u.offset), nil
}

// mount tries to mount the blob from the given repositories, one after another. A registry that does not mount
// the blob opens an upload session instead. Each try cancels the session of the previous try, so that only the
// last session remains for the upload.
func (u *upload) mount(ctx context.Context, sourceRepos []string) (mounted bool, err error) {
	tried := 0
	for _, sourceRepo := range sourceRepos {
		isTargetRepo := sourceRepo == u.client.nameInRegistry(u.repo)
		if isTargetRepo || tried == maxMounts {
			continue
		}
		tried++

		u.cancel(ctx) // the session that the previous try has opened, if any
		if mounted, err := u.tryMount(ctx, sourceRepo); mounted || err != nil {
			return mounted, err
		}
	}
	return false, nil
}

// tryMount asks the registry to mount the blob from sourceRepo. If the registry opens a session instead, that
// becomes the session of the upload.
func (u *upload) tryMount(ctx context.Context, sourceRepo string) (mounted bool, err error) {
	query := url.Values{"mount": {u.digest}, "from": {sourceRepo}}
	path := u.client.repoPath(u.repo) + "/blobs/uploads/?" + query.Encode()
	req := u.newCall(http.MethodPost, path, http.StatusCreated, http.StatusAccepted)
	req.op = OpMountBlob
	req.scopes = append(u.client.pushScopes(u.repo), "repository:"+sourceRepo+":pull")

	var resp *http.Response
	err = u.client.withProject(ctx, u.repo, func() (err error) {
		resp, err = u.client.do(ctx, req)
		return err
	})
	if isMountRefusal(err) {
		// The account may not be allowed to read sourceRepo. Ignoring the error is safe: a cause that is not
		// specific to the mount will also fail the upload.
		u.client.log.Debug("mount refused", "digest", u.digest, "repository", sourceRepo, "error", err)
		return false, nil
	}
	if err != nil {
		return false, err
	}
	closeBody(resp)

	if resp.StatusCode == http.StatusCreated {
		return true, u.checkStoredDigest(req, resp)
	}
	return false, u.adoptSession(req, resp)
}

// isMountRefusal reports whether err may concern only the mount, so that an upload may still succeed.
func isMountRefusal(err error) bool {
	var e *Error
	if !errors.As(err, &e) || e.Status/100 != 4 {
		return false
	}
	return !errors.Is(err, ErrQuota) && !errors.Is(err, ErrTooMany) && !errors.Is(err, errProjectNotFound)
}

// openSession opens an upload session at the registry.
func (u *upload) openSession(ctx context.Context) error {
	req := u.newCall(http.MethodPost, u.client.repoPath(u.repo)+"/blobs/uploads/", http.StatusAccepted)
	return u.client.withProject(ctx, u.repo, func() error {
		resp, err := u.client.do(ctx, req)
		if err != nil {
			return err
		}
		closeBody(resp)
		return u.adoptSession(req, resp)
	})
}

// adoptSession takes the location and the minimum size of a part from the response that has opened a session.
func (u *upload) adoptSession(req call, resp *http.Response) error {
	if err := u.setLocation(req, resp); err != nil {
		return err
	}

	if s := resp.Header.Get("OCI-Chunk-Min-Length"); s != "" {
		n, err := strconv.ParseInt(s, 10, 64)
		if err != nil || n < 0 || n > maxDemandedChunk {
			return req.invalidResponse(resp, "it demands chunks of at least "+u.client.clean(s)+" bytes")
		}
		u.minChunk = n
	}
	return nil
}

// setLocation takes the location of the session's next request from a response. Requests must only go to the
// configured registry, so it keeps only the path and the query, and refuses a location on another host. It
// ignores the port and the scheme, because registries behind a proxy often get them wrong.
func (u *upload) setLocation(req call, resp *http.Response) error {
	text := resp.Header.Get("Location")
	location, err := resp.Request.URL.Parse(text)
	if err != nil || text == "" || !strings.HasPrefix(location.Path, "/") {
		return req.invalidResponse(resp, fmt.Sprintf("the answer has upload location %q",
			u.client.clean(redactURL(text))))
	}
	if !strings.EqualFold(location.Hostname(), u.client.baseURL.Hostname()) {
		return req.invalidResponse(resp, fmt.Sprintf(
			"the answer sends the upload to another host, %q; is the registry's own external address set right?",
			u.client.clean(location.Host)))
	}

	u.location = location.EscapedPath()
	if location.RawQuery != "" {
		u.location += "?" + location.RawQuery
	}
	return nil
}

// patch sends the next n bytes, and leaves the session open.
func (u *upload) patch(ctx context.Context, n int64) error {
	req := u.newCall(http.MethodPatch, u.location, http.StatusAccepted, http.StatusNoContent, http.StatusCreated,
		http.StatusOK)
	req.header = http.Header{"Content-Type": {"application/octet-stream"}}
	if u.mode == inParts {
		req.header.Set("Content-Range", fmt.Sprintf("%d-%d", u.offset, u.offset+n-1))
	}

	resp, err := u.send(ctx, req, n)
	if err != nil {
		return err
	}
	if isHTML(resp.Header) {
		return req.invalidResponse(resp, "" /* message */)
	}

	// Some registries report their position late, or count differently. The upload continues, because the
	// registry checks the digest at the end. But it must not resume from a reported position.
	if reported := resp.Header.Get("Range"); reported != "" {
		end, ok := rangeEnd(reported)
		if !ok || end != u.offset+n-1 {
			u.positionUnreliable = true
		}
	}

	if resp.Header.Get("Location") == "" {
		return nil // The location stays the same.
	}
	return u.setLocation(req, resp)
}

// commit sends the last n bytes, and closes the session. n may be 0.
func (u *upload) commit(ctx context.Context, n int64) error {
	separator := "?"
	if strings.Contains(u.location, "?") {
		separator = "&"
	}

	path := u.location + separator + "digest=" + url.QueryEscape(u.digest)
	req := u.newCall(http.MethodPut, path, http.StatusCreated, http.StatusOK, http.StatusNoContent, http.StatusAccepted)
	req.header = http.Header{"Content-Type": {"application/octet-stream"}}
	if u.offset > 0 && n > 0 {
		req.header.Set("Content-Range", fmt.Sprintf("%d-%d", u.offset, u.offset+n-1))
	}
	req.extraTimeout = time.Duration(u.size/commitRate) * time.Second

	resp, err := u.send(ctx, req, n)
	if err != nil {
		return markSHA512Refusal(u.digest, err)
	}

	if err := u.checkStoredDigest(req, resp); err != nil {
		return err
	}
	if resp.StatusCode == http.StatusAccepted {
		if err := u.waitUntilStored(ctx, req, resp); err != nil {
			return err
		}
	}
	u.location = "" // the session is closed, so it needs no cancellation
	return nil
}

// waitUntilStored waits until the registry has the blob. It is needed if the registry has answered the closing
// request with 202, which only announces that it will store the blob.
func (u *upload) waitUntilStored(ctx context.Context, req call, resp *http.Response) error {
	timeout := min(u.client.commitTimeout, confirmTimeout+req.extraTimeout)
	deadline := time.Now().Add(timeout)

	for pause := minConfirmPause; ; pause = min(2*pause, maxConfirmPause) {
		size, err := u.client.StatBlob(ctx, u.repo, u.digest)
		if err == nil && size == u.size {
			return nil
		}
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}

		if time.Now().After(deadline) {
			return req.invalidResponse(resp, "the registry accepted the upload, but does not show the blob")
		}
		if err := wait.For(ctx, pause); err != nil {
			return canceledError(OpPushBlob, ctx)
		}
	}
}

// checkStoredDigest checks that a successful response comes from a registry, and that it does not state
// another digest than the blob's. The digest is not compared for a SHA-512 blob.
func (u *upload) checkStoredDigest(req call, resp *http.Response) error {
	if isHTML(resp.Header) {
		return req.invalidResponse(resp, "" /* message */)
	}

	got := resp.Header.Get("Docker-Content-Digest")
	if got != "" && got != u.digest && !digests.IsSHA512(u.digest) {
		e := req.invalidResponse(resp, "the registry has stored digest "+u.client.clean(got))
		e.kind = ErrDigest
		return e
	}
	return nil
}

// send sends req with the n bytes from u.offset onwards as its body, and returns the response with its body
// closed. When send returns, the source is no longer being read.
func (u *upload) send(ctx context.Context, req call, n int64) (*http.Response, error) {
	// The transport may go on reading after the response. A sourceReader can be stopped, and keeps the source's
	// errors apart from those of the connection.
	reader := &sourceReader{src: u.src}
	defer reader.stop()

	off := u.offset
	req.noRetry = true // the registry may have received a part of the bytes, so handleFailure decides
	req.bodySize = n
	req.body = func() io.Reader { return io.NewSectionReader(reader, off, n) }
	isStreamed := u.streamsWholeBlob() && n > 0
	if isStreamed {
		req.body = func() io.Reader {
			return &streamingBody{ctx: ctx, src: u.passingSource, offset: off, end: off + n}
		}
	}

	resp, err := u.client.do(ctx, req)
	readErr := reader.stop()
	u.bodyStarted = reader.started || isStreamed

	if readErr != nil {
		if err == nil {
			closeBody(resp)
		}
		return nil, fmt.Errorf("push blob %s@%s: reading its bytes: %w", u.repo, u.digest, readErr)
	}
	if err != nil {
		return nil, err
	}
	closeBody(resp)
	return resp, nil
}

// cancel cancels the session at the registry, if a session is open. If that fails, the registry removes the
// session later by itself.
func (u *upload) cancel(ctx context.Context) {
	if !u.hasSession() {
		return
	}

	// The session must also be cancelled if the upload has ended because ctx has ended.
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
	defer stop()

	req := u.newCall(http.MethodDelete, u.location, http.StatusNoContent, http.StatusAccepted, http.StatusOK,
		http.StatusNotFound)
	req.noRetry = true
	u.location = ""

	resp, err := u.client.do(ctx, req)
	if errors.Is(err, ErrUnauthorized) || errors.Is(err, ErrDenied) {
		if alreadyLogged := u.client.loggedCancelRefusal.Swap(true); !alreadyLogged {
			u.client.log.Warn("the registry refuses to cancel uploads, so their files stay; let the account delete in repositories",
				"error", err)
		}
	}
	if err != nil {
		u.client.log.Debug("upload session not canceled", "digest", u.digest, "error", err)
		return
	}
	closeBody(resp)
}
