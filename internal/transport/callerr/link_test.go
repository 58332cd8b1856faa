package callerr

import (
	"errors"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestLink_NextAttempt: while the next attempt to connect is running, a call fails with the cause of the one before.
func TestLink_NextAttempt(t *testing.T) {
	l := &failureLog{}
	l.recordFailure(l.beginAttempt(), ErrClosed)
	l.beginAttempt()
	for code, want := range map[codes.Code]error{codes.Unavailable: ErrClosed, codes.DeadlineExceeded: nil} {
		var e *Error
		if err := l.addCause(status.Error(code, "x"), &callState{}, l.currentAttempt()); !errors.As(err, &e) || e.Cause() != want {
			t.Errorf("%v: %v, want %v", code, e.Cause(), want)
		}
	}
}
