package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
)

// handleFailure decides how the upload continues after a request with n bytes has failed with cause. It
// returns
//
//   - nil if the upload continues in this session, from u.offset,
//   - a sessionError, which matches errSessionLost, if the upload should start again in a new session, or
//   - another error if the push has failed.
//
// The strategy of an upload is a maximum size of its parts, and a mode: inParts, or one of two modes that send the
// whole blob in one request. If the failure suggests that the registry does not accept the strategy, handleFailure
// reduces the size of the parts, or switches to the next mode. A failure that may be an accident, such as a
// broken connection, changes the strategy only if the push has had such a failure before.
func (u *upload) handleFailure(ctx context.Context, n int64, cause error) error {
	var regErr *Error
	if ctx.Err() != nil || !errors.As(cause, &regErr) {
		return cause
	}

	if errors.Is(regErr, ErrTooLarge) {
		if reduced := u.reduceParts(n, u.minChunk); reduced {
			return nil // The registry has accepted none of the bytes, so send them again in smaller parts.
		}
		return u.tooLargeError(regErr, n)
	}

	sentInOneRequest := n == u.size || u.mode != inParts
	if errors.Is(regErr, ErrDigest) && sentInOneRequest {
		return cause // No parts can have been joined wrongly, so the content itself is wrong.
	}
	hasNoResponse := regErr.Status == 0
	if hasNoResponse && isBrokenConnection(regErr) {
		return u.handleBrokenConnection(ctx, n, cause)
	}
	if !mayRefuseStrategy(regErr) {
		return cause // Another strategy would not help.
	}
	return u.handleRefusal(ctx, n, regErr, cause)
}

// handleBrokenConnection implements handleFailure for a request whose connection broke.
func (u *upload) handleBrokenConnection(ctx context.Context, n int64, cause error) error {
	// Some proxies break the connection when a request reaches their size limit. That is possible if the request
	// was larger than all accepted ones. The first such failure may be an accident, so only a repeated one counts.
	mayExceedLimit := u.bodyStarted && n > u.largestAccepted
	if mayExceedLimit {
		if isRepeated := u.recordAmbiguousFailure(); isRepeated {
			u.reduceParts(n, u.minChunk) // if no smaller size is left, the size stays
		}
	}

	// Try to continue the session at the position that the registry has reached.
	if u.mode == inParts {
		canResume, err := u.syncOffset(ctx, n)
		if err != nil {
			return err
		}
		if canResume {
			return nil
		}
	}
	return sessionError{cause}
}

// handleRefusal implements handleFailure for a refusal that may concern the strategy. regErr is the *Error in cause.
func (u *upload) handleRefusal(ctx context.Context, n int64, regErr *Error, cause error) error {
	// After a wrong offset, try to continue the session at the position that the registry has reached.
	// The first part can't have a wrong offset, so there this status refuses the range as such.
	isWrongOffset := regErr.Status == http.StatusRequestedRangeNotSatisfiable && u.offset > 0
	if u.mode == inParts && isWrongOffset {
		canResume, err := u.syncOffset(ctx, n)
		if err != nil {
			return err
		}
		if canResume {
			return nil
		}
	}

	// The refusal may concern only this session: the registry has forgotten it, it was resumed after an
	// interruption, or its offset is wrong. The same mode then gets one more chance in a new session.
	mayBeAccident := isSessionUnknown(regErr) || u.resumed || isWrongOffset
	if mayBeAccident {
		if isRepeated := u.recordAmbiguousFailure(); !isRepeated {
			return sessionError{cause}
		}
	}

	// The refusal is no accident, so start again with the next mode, if one is left.
	sentWholeBlob := n == u.size
	if switched := u.switchMode(sentWholeBlob); !switched {
		return cause
	}
	return sessionError{cause}
}

// tooLargeError adds advice to e and returns it. It is for a request of n bytes that was refused as too large,
// when smaller requests are not possible.
func (u *upload) tooLargeError(e *Error, n int64) error {
	prefix := e.Message
	if prefix != "" {
		prefix += "; "
	}
	e.Message = fmt.Sprintf("%sa request of %d bytes is refused as too large", prefix, n)
	if u.mode != inParts {
		e.Message += ", and smaller parts are not taken either"
	}

	const mib = 1 << 20
	// The advice is the size of the request, rounded up, but at least the usual size of a part.
	requestMiB := (n + mib - 1) / mib
	neededMiB := max(requestMiB, PartBytes/mib)
	e.Message += fmt.Sprintf("; raise the limit for request bodies of the registry, or of the proxy before "+
		"it, to %d MiB or more", neededMiB)
	return e
}

// syncOffset asks the registry how many bytes it has received, after a request with n bytes has failed, and
// moves u.offset there. canResume is false if the session can't be continued.
func (u *upload) syncOffset(ctx context.Context, n int64) (canResume bool, err error) {
	u.resumes++
	if u.resumes > resumeTries || u.positionUnreliable {
		return false, nil
	}

	req := u.newCall(http.MethodGet, u.location, http.StatusNoContent, http.StatusAccepted, http.StatusOK)
	resp, err := u.client.do(ctx, req)
	if ctx.Err() != nil {
		return false, canceledError(OpPushBlob, ctx)
	}
	if err != nil {
		// Treat the session as lost. Version 2.8 of the distribution registry never continues such a session.
		// err is dropped, because the error of the failed upload request is more useful.
		return false, nil
	}
	closeBody(resp)

	// The range "0-0" can mean that the registry has no byte or one byte, so the upload can't resume from it.
	end, ok := rangeEnd(resp.Header.Get("Range"))
	if !ok || end == 0 {
		return false, nil
	}

	// The position must lie within the bytes of the failed request.
	received := end + 1
	if received < u.offset || received > u.offset+n {
		return false, nil
	}

	if resp.Header.Get("Location") != "" {
		if err := u.setLocation(req, resp); err != nil {
			return false, err
		}
	}

	if received > u.offset {
		u.resumes = 0
	}
	u.offset = received
	u.resumed = true
	return true, nil
}

// rangeEnd returns the last offset in the Range header of an upload session, such as the 99 in "0-99" or
// "bytes=0-99". The range must begin at 0.
func rangeEnd(s string) (int64, bool) {
	first, last, ok := strings.Cut(strings.TrimPrefix(s, "bytes="), "-")
	if !ok || first != "0" {
		return 0, false
	}
	n, err := strconv.ParseInt(last, 10, 64)
	return n, err == nil && n >= 0
}
