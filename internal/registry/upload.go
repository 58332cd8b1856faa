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

const (
	// maxMounts is the maximum number of repositories that are tried as the source of a mount.
	maxMounts = 3
	// uploadTries is how often an upload is started; resumeTries how often a session is resumed without
	// progress.
	uploadTries = 4
	resumeTries = 3
	// commitRate, in bytes per second, is the assumed minimum speed at which a registry processes a
	// completely received blob: it hashes it, and may copy it in object storage.
	commitRate = 4 << 20
	// confirmTimeout bounds how long a blob may be missing, in addition to commitRate, after the registry
	// announced that it will store it.
	confirmTimeout = 5 * time.Second
	// maxChunk bounds the minimum chunk size that a registry may demand.
	maxChunk = 1 << 30
	// cancelTimeout bounds the cleanup after an abandoned upload.
	cancelTimeout = 5 * time.Second
)

// PushBlob pushes a blob into a repository. It mounts it from one of mountFrom (repositories that have it, by
// their names in the registry) if possible, or else uploads it from src, which may still be arriving. No
// request is open while it waits for bytes.
//
// A broken session is resumed if the registry supports it, or else restarted from the first byte, a bounded
// number of times. If the registry refuses parts, or their size, the blob is sent in another manner, which is
// remembered. After a failure the session is cancelled. Success means that the registry accepted the digest.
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
	t := &trial{manner: c.manners.recall(time.Now())}
	for try := 1; ; try++ {
		before := t.manner
		u := &upload{c: c, repo: repo, digest: digest, src: src, size: src.Size(), trial: t}
		u.passing, _ = src.(PassingSource)
		mounted, err := u.run(ctx, mountFrom)
		if err == nil {
			if !mounted {
				c.manners.keep(time.Now(), t.manner)
			}
			return mounted, nil
		}
		if !u.keepsSession(ctx, err) {
			u.abandon(ctx)
		}
		if ctx.Err() != nil || !errors.Is(err, errSession) {
			return false, err
		}
		// The response to the closing request may have been lost.
		if size, statErr := c.StatBlob(ctx, repo, digest); statErr == nil && size == src.Size() {
			return false, nil
		}
		if t.manner != before {
			try = 0 // another manner gets its own attempts
		}
		if try == uploadTries {
			return false, err
		}
		c.log.Debug("upload begins again", "digest", digest, "error", err)
		if err := wait.For(ctx, time.Duration(try*try)*50*time.Millisecond); err != nil {
			return false, canceled(OpPushBlob, ctx)
		}
		mountFrom = nil
	}
}

// errSession marks an error that ended an upload session; a new session may succeed.
var errSession = errors.New("upload session lost")

// sessionError is errSession with the message of another error.
type sessionError struct{ error }

func (e sessionError) Is(target error) bool { return target == errSession }
func (e sessionError) Unwrap() error        { return e.error }

// upload is one session.
type upload struct {
	c            *Client
	repo, digest string
	src          BlobSource
	passing      PassingSource // src if it is one, else nil
	size         int64
	*trial
	// location of the next request; empty without a session.
	location string
	// least is the minimum chunk size of the registry.
	least int64
	// off is the number of acknowledged bytes.
	off int64
	// resumes since the last progress.
	resumes int
	// resumed: the session was continued at the position that the registry reported.
	resumed bool
	// unreliable: the registry doesn't report its position correctly.
	unreliable bool
	// begun: the last request had started to send its bytes.
	begun bool
}

func (u *upload) call(method, path string, want ...int) call {
	return call{
		op:     OpPushBlob,
		repo:   u.repo,
		ref:    u.digest,
		method: method,
		path:   path,
		want:   want,
		scopes: u.c.push(u.repo),
	}
}

func (u *upload) run(ctx context.Context, mountFrom []string) (mounted bool, err error) {
	if mounted, err = u.mount(ctx, mountFrom); mounted || err != nil {
		return mounted, err
	}
	if err := u.resumeEarlier(ctx); err != nil {
		return false, err
	}
	// Nothing is opened before the first byte of the blob has arrived, or everything that the first request
	// needs in any case.
	first := int64(1)
	if u.way != inParts && u.passing == nil {
		first = u.size
	}
	have, err := u.wait(ctx, 0, first)
	if err != nil {
		return false, err
	}
	if u.location == "" {
		if err := u.begin(ctx); err != nil {
			return false, err
		}
	}
	for {
		minSize, maxSize := u.bounds()
		if have, err = u.wait(ctx, have, minSize); err != nil {
			return false, err
		}
		n := u.next(have, minSize, maxSize)
		if u.passing != nil && u.way != inParts {
			n = u.size
		}
		last := u.off+n == u.size && (n == 0 || u.way != inOnePatch)
		if last {
			err = u.commit(ctx, n)
		} else {
			err = u.patch(ctx, n)
		}
		if err == nil && last {
			return false, nil
		}
		before := u.off
		if err == nil {
			u.off += n
			u.resumes = 0
			u.accepted = max(u.accepted, n)
			u.reportProgress()
		} else if err = u.resume(ctx, n, err); err != nil {
			return false, err
		} else if u.off > before {
			u.reportProgress()
		}
		have = max(0, before+have-u.off)
	}
}

// bounds returns the minimum and maximum size of a request.
func (u *upload) bounds() (minSize, maxSize int64) {
	if u.way != inParts {
		if u.passing != nil {
			return 1, u.size
		}
		return u.size, u.size
	}
	maxSize = u.c.chunk
	if u.maxPartSize > 0 {
		maxSize = min(maxSize, u.maxPartSize)
	}
	maxSize = max(maxSize, u.least)
	minSize = max(PartBytes, (u.least+PartBytes-1)/PartBytes*PartBytes)
	if u.passing != nil {
		maxSize = min(maxSize, u.passingPart())
	}
	return min(minSize, maxSize), maxSize
}

// next returns how many of the available bytes the next request carries.
func (u *upload) next(have, minSize, maxSize int64) int64 {
	n := min(have, maxSize)
	if even := n - n%PartBytes; u.off+n < u.size && even >= minSize {
		return even
	}
	return n
}

// wait blocks until least bytes are available from the acknowledged offset on, or the rest of the blob. have
// is the number that was available before.
func (u *upload) wait(ctx context.Context, have, least int64) (int64, error) {
	for have < least && u.off+have < u.size {
		n, err := u.src.Wait(ctx, u.off+have)
		if err != nil {
			return 0, fmt.Errorf("push blob %s@%s: waiting for its bytes: %w", u.repo, u.digest, err)
		}
		if n <= 0 {
			return 0, fmt.Errorf("push blob %s@%s: its source ends at %d of %d bytes: %w", u.repo, u.digest,
				u.off+have, u.size, io.ErrUnexpectedEOF)
		}
		have += n
	}
	return min(have, u.size-u.off), nil
}

// mount tries one repository after another. A registry that doesn't mount opens a session instead, and the
// last one is used.
func (u *upload) mount(ctx context.Context, from []string) (mounted bool, err error) {
	tried := 0
	for _, source := range from {
		if source == u.c.name(u.repo) || tried == maxMounts {
			continue
		}
		tried++
		u.cancel(ctx)
		in := u.call(http.MethodPost, u.c.path(u.repo)+"/blobs/uploads/?"+url.Values{
			"mount": {u.digest},
			"from":  {source},
		}.Encode(),
			http.StatusCreated, http.StatusAccepted)
		in.op, in.scopes = OpMountBlob, append(u.c.push(u.repo), "repository:"+source+":pull")
		var resp *http.Response
		err := u.c.withProject(ctx, u.repo, func() (err error) {
			resp, err = u.c.do(ctx, in)
			return err
		})
		var e *Error
		switch {
		case err == nil && resp.StatusCode == http.StatusCreated:
			closeBody(resp)
			return true, u.succeeded(in, resp)
		case err == nil:
			closeBody(resp)
			if err := u.opened(in, resp); err != nil {
				return false, err
			}
		case errors.As(err, &e) && e.Status/100 == 4 && !errors.Is(err, ErrQuota) &&
			!errors.Is(err, ErrTooMany) && !errors.Is(err, errNoProject):
			// The credentials may not allow reading the source; the upload will show if there is another
			// reason.
			u.c.log.Debug("mount refused", "digest", u.digest, "repository", source, "error", err)
		default:
			return false, err
		}
	}
	return false, nil
}

func (u *upload) begin(ctx context.Context) error {
	in := u.call(http.MethodPost, u.c.path(u.repo)+"/blobs/uploads/", http.StatusAccepted)
	return u.c.withProject(ctx, u.repo, func() error {
		resp, err := u.c.do(ctx, in)
		if err != nil {
			return err
		}
		closeBody(resp)
		return u.opened(in, resp)
	})
}

func (u *upload) opened(in call, resp *http.Response) error {
	if err := u.setLocation(in, resp); err != nil {
		return err
	}
	if s := resp.Header.Get("OCI-Chunk-Min-Length"); s != "" {
		n, err := strconv.ParseInt(s, 10, 64)
		if err != nil || n < 0 || n > maxChunk {
			return in.invalidResponse(resp, "it demands chunks of at least "+u.c.clean(s)+" bytes")
		}
		u.least = n
	}
	return nil
}

// setLocation takes the location of the next request from a response. Requests are only sent to the configured
// registry: only path and query of the location are used, and a location on another host is refused. Port and
// scheme are ignored, since registries behind a proxy often get them wrong.
func (u *upload) setLocation(in call, resp *http.Response) error {
	text := resp.Header.Get("Location")
	location, err := resp.Request.URL.Parse(text)
	if err != nil || text == "" || !strings.HasPrefix(location.Path, "/") {
		return in.invalidResponse(resp, fmt.Sprintf("the answer has upload location %q",
			u.c.clean(destination(text))))
	}
	if !strings.EqualFold(location.Hostname(), u.c.base.Hostname()) {
		return in.invalidResponse(resp, fmt.Sprintf(
			"the answer sends the upload to another host, %q; is the registry's own external address set right?", u.c.clean(location.Host)))
	}
	u.location = location.EscapedPath()
	if location.RawQuery != "" {
		u.location += "?" + location.RawQuery
	}
	return nil
}

func (u *upload) patch(ctx context.Context, n int64) error {
	in := u.call(http.MethodPatch, u.location, http.StatusAccepted, http.StatusNoContent, http.StatusCreated,
		http.StatusOK)
	in.header = http.Header{"Content-Type": {"application/octet-stream"}}
	if u.way == inParts {
		in.header.Set("Content-Range", fmt.Sprintf("%d-%d", u.off, u.off+n-1))
	}
	resp, err := u.send(ctx, in, n)
	if err != nil {
		return err
	}
	if isHTML(resp.Header) {
		return in.invalidResponse(resp, "")
	}
	// Some registries report their position late, or count differently. The digest at the end decides.
	if said := resp.Header.Get("Range"); said != "" {
		end, ok := rangeEnd(said)
		u.unreliable = u.unreliable || !ok || end != u.off+n-1
	}
	if resp.Header.Get("Location") == "" {
		return nil // it stays the same
	}
	return u.setLocation(in, resp)
}

// commit sends the rest and closes the upload.
func (u *upload) commit(ctx context.Context, n int64) error {
	sep := "?"
	if strings.Contains(u.location, "?") {
		sep = "&"
	}
	in := u.call(http.MethodPut, u.location+sep+"digest="+url.QueryEscape(u.digest), http.StatusCreated,
		http.StatusOK, http.StatusNoContent, http.StatusAccepted)
	in.header = http.Header{"Content-Type": {"application/octet-stream"}}
	if u.off > 0 && n > 0 {
		in.header.Set("Content-Range", fmt.Sprintf("%d-%d", u.off, u.off+n-1))
	}
	in.extra = time.Duration(u.size/commitRate) * time.Second
	resp, err := u.send(ctx, in, n)
	if err != nil {
		return markLongDigest(u.digest, err)
	}
	if err := u.succeeded(in, resp); err != nil {
		return err
	}
	if resp.StatusCode == http.StatusAccepted {
		if err := u.confirm(ctx, in, resp); err != nil {
			return err
		}
	}
	u.location = ""
	return nil
}

// confirm waits until the registry has a blob that it announced to store.
func (u *upload) confirm(ctx context.Context, in call, resp *http.Response) error {
	deadline := time.Now().Add(min(u.c.commitTimeout, confirmTimeout+in.extra))
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		size, err := u.c.StatBlob(ctx, u.repo, u.digest)
		if err == nil && size == u.size {
			return nil
		}
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		if time.Now().After(deadline) {
			return in.invalidResponse(resp, "the registry accepted the upload, but does not show the blob")
		}
		if err := wait.For(ctx, pause); err != nil {
			return canceled(OpPushBlob, ctx)
		}
	}
}

// succeeded checks the headers of a successful response.
func (u *upload) succeeded(in call, resp *http.Response) error {
	if isHTML(resp.Header) {
		return in.invalidResponse(resp, "")
	}
	if got := resp.Header.Get("Docker-Content-Digest"); got != "" && got != u.digest &&
		!digests.Long(u.digest) {
		e := in.invalidResponse(resp, "the registry has stored digest "+u.c.clean(got))
		e.kind = ErrDigest
		return e
	}
	return nil
}

// send sends n bytes from the acknowledged offset on. When it returns, the source is no longer read.
func (u *upload) send(ctx context.Context, in call, n int64) (*http.Response, error) {
	s := &sourceReader{src: u.src}
	defer s.stop()
	off := u.off
	in.single = true
	in.length = n
	in.body = func() io.Reader { return io.NewSectionReader(s, off, n) }
	straight := u.passing != nil && u.way != inParts && n > 0
	if straight {
		in.body = func() io.Reader { return &arriving{ctx: ctx, src: u.passing, off: off, end: off + n} }
	}
	resp, err := u.c.do(ctx, in)
	readErr := s.stop()
	u.begun = s.begun || straight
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

// resume decides how the upload continues after a request of n bytes failed: in this session from u.off on
// (nil), in a new one (errSession), or not at all. It also takes into account what the failure says about the
// registry's manner.
func (u *upload) resume(ctx context.Context, n int64, cause error) error {
	var e *Error
	if ctx.Err() != nil || !errors.As(cause, &e) {
		return cause
	}
	broken := e.Status == 0 && brokenConnection(e)
	switch {
	case errors.Is(e, ErrTooLarge):
		if u.reduceParts(n, u.least) {
			return nil // none of it was accepted
		}
		return u.tooLarge(e, n)
	case errors.Is(e, ErrDigest) && (n == u.size || u.way != inParts):
		return cause // the content itself is wrong
	case broken:
		// Some proxies break the connection at their size limit.
		if u.begun && n > u.accepted && u.unlikelyChance() {
			u.reduceParts(n, u.least)
		}
	case !refusesManner(e):
		return cause
	}
	if u.way == inParts && (broken || e.Status == http.StatusRequestedRangeNotSatisfiable && u.off > 0) {
		if found, err := u.locate(ctx, n); found || err != nil {
			return err
		}
	}
	if broken {
		return sessionError{cause}
	}
	chance := lostSession(e) || u.resumed || e.Status == http.StatusRequestedRangeNotSatisfiable && u.off > 0
	if (!chance || u.unlikelyChance()) && !u.nextWay(n == u.size) {
		return cause
	}
	return sessionError{cause}
}

// tooLarge returns the error if a request of n bytes is refused and no smaller one helps.
func (u *upload) tooLarge(e *Error, n int64) error {
	said := e.Message
	if said != "" {
		said += "; "
	}
	e.Message = fmt.Sprintf("%sa request of %d bytes is refused as too large", said, n)
	if u.way != inParts {
		e.Message += ", and smaller parts are not taken either"
	}
	e.Message += fmt.Sprintf("; raise the limit for request bodies of the registry, or of the proxy before "+
		"it, to %d MiB or more", max(PartBytes, n+1<<20-1)>>20)
	return e
}

// locate moves the offset to the position that the registry reports; false if the session can't be continued.
func (u *upload) locate(ctx context.Context, n int64) (found bool, err error) {
	u.resumes++
	if u.resumes > resumeTries || u.unreliable {
		return false, nil
	}
	in := u.call(http.MethodGet, u.location, http.StatusNoContent, http.StatusAccepted, http.StatusOK)
	resp, err := u.c.do(ctx, in)
	if ctx.Err() != nil {
		return false, canceled(OpPushBlob, ctx)
	}
	if err != nil {
		// Version 2.8 of the distribution registry never continues such a session. The error of the request
		// itself is more useful than this one.
		return false, nil
	}
	closeBody(resp)
	end, ok := rangeEnd(resp.Header.Get("Range"))
	// "0-0" can mean no byte or one.
	if !ok || end == 0 || end+1 < u.off || end+1 > u.off+n {
		return false, nil
	}
	if resp.Header.Get("Location") != "" {
		if err := u.setLocation(in, resp); err != nil {
			return false, err
		}
	}
	if end+1 > u.off {
		u.resumes = 0
	}
	u.off = end + 1
	u.resumed = true
	return true, nil
}

// rangeEnd parses "0-99" or "bytes=0-99".
func rangeEnd(s string) (int64, bool) {
	first, last, ok := strings.Cut(strings.TrimPrefix(s, "bytes="), "-")
	if !ok || first != "0" {
		return 0, false
	}
	n, err := strconv.ParseInt(last, 10, 64)
	return n, err == nil && n >= 0
}

// cancel cancels the session at the registry if it can be reached. Otherwise the registry removes it later.
func (u *upload) cancel(ctx context.Context) {
	if u.location == "" {
		return
	}
	// The reason why the upload ended must not prevent the cleanup.
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
	defer stop()
	in := u.call(http.MethodDelete, u.location, http.StatusNoContent, http.StatusAccepted, http.StatusOK,
		http.StatusNotFound)
	in.single = true
	u.location = ""
	resp, err := u.c.do(ctx, in)
	if (errors.Is(err, ErrUnauthorized) || errors.Is(err, ErrDenied)) && !u.c.cancelRefused.Swap(true) {
		u.c.log.Warn("the registry refuses to cancel uploads, so their files stay; let the account delete in repositories",
			"error", err)
	}
	if err != nil {
		u.c.log.Debug("upload session not canceled", "digest", u.digest, "error", err)
		return
	}
	closeBody(resp)
}

// sourceReader reads a source for a request, separates its errors from those of the connection, and can be
// stopped: the HTTP transport may read for a moment after the response, when the caller may already have
// closed the source.
type sourceReader struct {
	src BlobSource

	mu      wait.Lock // held during a read, which may wait for the source
	begun   bool
	stopped bool
	err     error
}

var errStopped = errors.New("the request has ended")

func (s *sourceReader) ReadAt(p []byte, off int64) (int, error) {
	s.mu.Hold()
	defer s.mu.Unlock()
	if s.stopped {
		return 0, errStopped
	}
	s.begun = true
	n, err := s.src.ReadAt(p, off)
	if n == len(p) {
		err = nil
	} else if err == nil {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		s.err = err
	}
	return n, err
}

func (s *sourceReader) stop() error {
	s.mu.Hold()
	defer s.mu.Unlock()
	s.stopped = true
	return s.err
}
