package registry

import (
	"context"
	"errors"
	"io"
	"net/http"
)

// PassingSource is a BlobSource that can't hold the whole blob at once, such as a small spool through which a
// large layer passes. It frees the bytes that the registry has received, to make space for the next ones.
//
// Reading those bytes again would mean fetching them again. So after a failure the client leaves the upload
// session open if another push may continue it, even a push by a later process. A session is the registry's
// state of one unfinished upload, and its location is its URL. The source remembers the location from one push
// to the next.
type PassingSource interface {
	BlobSource
	// Room returns the number of bytes that the source can certainly hold at once.
	Room() int64
	// Session returns the arguments of the last call of Taken, even if an earlier push made that call.
	// location is empty if there is no session to continue.
	Session() (off int64, location string)
	// Taken notifies the source that the bytes before off are no longer needed. location identifies the upload
	// session that has received them. If location is empty, there is no session to continue, and the next push
	// starts with the first byte.
	Taken(off int64, location string)
}

// noSession is the location that tells a PassingSource that there is no session to continue.
const noSession = ""

// canSpanPushes reports whether a later push could continue a session of this upload. Only a PassingSource
// remembers a session, and only a blob that is sent in parts can be resumed.
func (u *upload) canSpanPushes() bool {
	return u.passingSource != nil && u.mode == inParts
}

// shouldKeepSession reports whether the session should stay open after the upload has failed with err, so that the
// next push can continue it. That is only done if the source has remembered the session, and the cause of the
// failure may go away.
func (u *upload) shouldKeepSession(ctx context.Context, err error) bool {
	if !u.canSpanPushes() || !u.hasSession() {
		return false
	}
	if _, location := u.passingSource.Session(); location == noSession {
		return false
	}

	// Keep the session if the push was cancelled, or if the error does not come from a request to the
	// registry.
	var e *Error
	if ctx.Err() != nil || !errors.As(err, &e) {
		return true
	}
	switch e.Status {
	case 0, http.StatusUnauthorized, http.StatusForbidden, http.StatusTooManyRequests:
		// The status is 0 if the registry did not answer. 403 is included because Harbor refuses a blob that
		// exceeds a quota only at the end of the upload.
		return true
	}
	return e.Status >= http.StatusInternalServerError
}

// abandon cancels a session that can't be continued, and makes a PassingSource forget the session.
func (u *upload) abandon(ctx context.Context) {
	u.cancel(ctx)
	if u.passingSource != nil {
		u.passingSource.Taken(0 /* off */, noSession)
	}
}

// resumeOrOpenSession continues the session that an earlier push from a PassingSource has left open. If there is no
// such session, or the registry no longer has its bytes, it opens a new session. It does nothing if a session is
// already open, or if no other push could share one (see canSpanPushes).
func (u *upload) resumeOrOpenSession(ctx context.Context) error {
	if !u.canSpanPushes() || u.hasSession() {
		return nil
	}

	freed, location := u.passingSource.Session()
	if location == noSession {
		// The session is opened before the source fetches anything, because the registry may refuse the upload.
		return u.openSession(ctx)
	}

	u.location = location
	resumed, err := u.resumeSession(ctx, freed)
	if err != nil {
		return err
	}
	if resumed {
		return nil
	}
	u.abandon(ctx)
	return u.openSession(ctx)
}

// resumeSession asks the registry how many bytes the session at u.location has, and moves u.offset there. freed is
// the number of bytes that the source no longer has. resumed is false if the session is useless. An error means
// that a later push may still continue the session.
func (u *upload) resumeSession(ctx context.Context, freed int64) (resumed bool, err error) {
	req := u.newCall(http.MethodGet, u.location, http.StatusNoContent, http.StatusAccepted, http.StatusOK)
	resp, err := u.client.do(ctx, req)
	if err != nil {
		if u.shouldKeepSession(ctx, err) {
			return false, err
		}
		u.client.log.Debug("upload session can't be continued", "digest", u.digest, "error", err)
		return false, nil
	}
	closeBody(resp)

	end, ok := rangeEnd(resp.Header.Get("Range"))
	if !ok {
		return false, nil
	}
	// The registry must have all bytes that the source has freed.
	received := end + 1
	if received < freed || received > u.size {
		return false, nil
	}
	if resp.Header.Get("Location") != "" {
		if err := u.setLocation(req, resp); err != nil {
			return false, nil // The new location is invalid, so the session can't be used.
		}
	}

	u.offset = received
	u.resumed = true
	u.reportProgress()
	return true, nil
}

// maxPassingPart returns the maximum size of the next part from a PassingSource. That is usually the source's room.
//
// A source whose room is below PartBytes divides the blob into pieces of the size of that room. It fetches the next
// piece only when the registry has received all of the current one. So if an upload resumes in the middle of a
// piece, its part must end with that piece, or it would wait forever.
func (u *upload) maxPassingPart() int64 {
	room := max(u.passingSource.Room(), 1)
	if room >= PartBytes {
		return room
	}

	restOfPiece := room - u.offset%room
	if restOfPiece < u.minChunk {
		return room // The registry would refuse such a short part.
	}
	return restOfPiece
}

// reportProgress notifies a PassingSource of the bytes that the registry has acknowledged.
func (u *upload) reportProgress() {
	if u.passingSource != nil {
		u.passingSource.Taken(u.offset, u.location)
	}
}

// streamingBody is the body of a request that carries more bytes than a PassingSource can hold at once. It is
// used for registries that accept no parts. It waits for the bytes as they arrive, and lets the source free
// them as soon as they were read.
type streamingBody struct {
	ctx         context.Context
	src         PassingSource
	offset, end int64
}

func (b *streamingBody) Read(p []byte) (int, error) {
	if b.offset == b.end {
		return 0, io.EOF
	}
	available, err := b.src.Wait(b.ctx, b.offset)
	if err != nil {
		return 0, err
	}
	if available <= 0 {
		return 0, io.ErrUnexpectedEOF
	}

	length := min(int64(len(p)), available, b.end-b.offset)
	n, err := b.src.ReadAt(p[:length], b.offset)
	b.offset += int64(n)

	// No later push can continue this request.
	b.src.Taken(b.offset, noSession)
	// An error that comes with data is dropped: ReadAt may return io.EOF together with the last bytes.
	if n > 0 {
		err = nil
	}
	return n, err
}
