package registry

import (
	"context"
	"errors"
	"io"
	"net/http"
)

// PassingSource is a BlobSource that can't hold the whole blob at once. It frees the bytes that the registry
// has received, to make space for the next ones. Reading them again would mean fetching them again. So the
// client keeps the upload session if another push may continue it, even a push by a later process.
type PassingSource interface {
	BlobSource
	// Room is how many bytes can certainly be available at once.
	Room() int64
	// Session returns the arguments of the last call of Taken, even by an earlier push; an empty location if
	// there is no session.
	Session() (off int64, location string)
	// Taken reports that the bytes before off are no longer needed, and the session that has them. If
	// location is empty there is none, and a push starts with the first byte.
	Taken(off int64, location string)
}

// keepsSession reports whether the session stays open at the registry after a failure, for the next push.
func (u *upload) keepsSession(ctx context.Context, err error) bool {
	if u.passing == nil || u.location == "" || u.mode != inParts {
		return false
	}
	if _, location := u.passing.Session(); location == "" {
		return false
	}
	var e *Error
	if ctx.Err() != nil || !errors.As(err, &e) {
		return true
	}
	switch e.Status {
	case 0, http.StatusUnauthorized, http.StatusForbidden, http.StatusTooManyRequests:
		return true // Harbor refuses a blob that exceeds a quota only at its end
	}
	return e.Status >= http.StatusInternalServerError
}

// abandon abandons a session that can't be continued.
func (u *upload) abandon(ctx context.Context) {
	u.cancel(ctx)
	if u.passing != nil {
		u.passing.Taken(0, "")
	}
}

// resumeEarlier resumes the session of an earlier push if the registry still has it unchanged, or starts one.
func (u *upload) resumeEarlier(ctx context.Context) error {
	if u.passing == nil || u.location != "" || u.mode != inParts {
		return nil
	}
	off, location := u.passing.Session()
	if location == "" {
		return u.openSession(ctx) // before anything is fetched, since the registry may refuse it
	}
	u.location = location
	req := u.newCall(http.MethodGet, u.location, http.StatusNoContent, http.StatusAccepted, http.StatusOK)
	resp, err := u.client.do(ctx, req)
	if err != nil {
		if u.keepsSession(ctx, err) {
			return err
		}
		u.client.log.Debug("upload session can't be continued", "digest", u.digest, "error", err)
		u.abandon(ctx)
		return u.openSession(ctx)
	}
	closeBody(resp)
	end, ok := rangeEnd(resp.Header.Get("Range"))
	if !ok || end+1 < off || end+1 > u.size || resp.Header.Get("Location") != "" &&
		u.setLocation(req, resp) != nil {
		u.abandon(ctx)
		return u.openSession(ctx)
	}
	u.offset = end + 1
	u.resumed = true
	u.reportProgress()
	return nil
}

// maxPassingPart returns the most bytes of a passing source that the next request waits for.
//
// A source with little room holds one piece, and fetches the next only when the registry has taken all of it.
// After an interrupted request, the upload resumes within a piece. A part that reached into the next piece would
// wait forever. So a part ends at a multiple of the room, unless the registry refuses such a short part.
func (u *upload) maxPassingPart() int64 {
	room := max(u.passing.Room(), 1)
	toMultiple := room - u.offset%room
	if room >= PartBytes || toMultiple < u.minChunk {
		return room
	}
	return toMultiple
}

// reportProgress reports the registry's position to a passing source.
func (u *upload) reportProgress() {
	if u.passing != nil {
		u.passing.Taken(u.offset, u.location)
	}
}

// streamingBody is the body of a request that is longer than what can be available at once, for registries that
// accept no parts. Bytes are freed when they were read.
type streamingBody struct {
	ctx         context.Context
	src         PassingSource
	offset, end int64
}

func (a *streamingBody) Read(p []byte) (int, error) {
	if a.offset == a.end {
		return 0, io.EOF
	}
	available, err := a.src.Wait(a.ctx, a.offset)
	if err != nil {
		return 0, err
	}
	if available <= 0 {
		return 0, io.ErrUnexpectedEOF
	}
	k, err := a.src.ReadAt(p[:min(int64(len(p)), available, a.end-a.offset)], a.offset)
	a.offset += int64(k)
	a.src.Taken(a.offset, "")
	if k > 0 {
		err = nil
	}
	return k, err
}
