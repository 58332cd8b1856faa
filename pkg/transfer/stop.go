package transfer

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/wait"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// StoppedError means that a budget with a rate of 0 stops a link that the content must cross, at this site or
// further up the tree. It ends a flight, and is an ErrLater.
type StoppedError struct {
	// Reason names the budget and the link. Fix describes how a person can lift the stop.
	Reason, Fix string
	// Until is when the stop ends. It is zero if the stop has no end.
	Until time.Time
	// Imported is when a site behind the stopped link last imported content from a seed disk. After an import,
	// content may be available in spite of the stop.
	Imported time.Time
	// Sentences has Reason and Fix in a form that can be translated. The agents encode it, and this package
	// only passes it on.
	Sentences string
}

func (e StoppedError) Error() string { return e.Reason }

// Unwrap returns ErrLater.
func (e StoppedError) Unwrap() error { return ErrLater }

// StopOf returns the StoppedError in an error chain, even if only one of several sources returned it.
func StopOf(err error) (stop StoppedError, found bool) {
	// A SourcesError does not unwrap to the errors of its sources, so join them for errors.As.
	var sourcesErr *SourcesError
	if errors.As(err, &sourcesErr) {
		err = errors.Join(sourcesErr.Errs...)
	}
	found = errors.As(err, &stop)
	return stop, found
}

// status returns the gRPC status that is sent to a caller. Its times are relative to now. Earlier versions of
// fanout read it as ErrLater.
func (e StoppedError) status() error {
	detail := &transferv1.Stop{Reason: e.Reason, Fix: e.Fix, Sentences: []byte(e.Sentences)}
	// In the message, 0 stands for a time that is not set. So a time that is set is at least a millisecond away.
	if !e.Until.IsZero() {
		detail.Seconds = max(time.Until(e.Until), time.Millisecond).Seconds()
	}
	if !e.Imported.IsZero() {
		detail.Imported = max(time.Since(e.Imported), time.Millisecond).Seconds()
	}

	st := status.Convert(laterStatus(e))
	if with, err := st.WithDetails(detail); err == nil {
		st = with
	}
	return st.Err()
}

// These limits apply to a stop that another site has sent.
const (
	maxStopText      = 1000 // the bytes of Reason and Fix together
	maxStopSentences = 4000 // the bytes of Sentences
	maxStopSeconds   = 1e8  // the distance of Until and Imported from now, about three years
)

// fromStopStatus is the inverse of StoppedError.status. It returns nil for any other error.
func fromStopStatus(err error) error {
	for _, d := range status.Convert(err).Details() {
		detail, ok := d.(*transferv1.Stop)
		if !ok || len(detail.GetReason())+len(detail.GetFix()) > maxStopText {
			continue
		}

		stop := StoppedError{
			Reason: detail.GetReason(),
			Fix:    detail.GetFix(),
		}
		if seconds := detail.GetSeconds(); isValidStopSeconds(seconds) {
			stop.Until = time.Now().Add(secondsToDuration(seconds))
		}
		if secondsAgo := detail.GetImported(); isValidStopSeconds(secondsAgo) {
			stop.Imported = time.Now().Add(-secondsToDuration(secondsAgo))
		}
		if len(detail.GetSentences()) <= maxStopSentences {
			stop.Sentences = string(detail.GetSentences())
		}
		return stop
	}
	return nil
}

// isValidStopSeconds reports whether a time that another site has sent is set, and within the limit.
func isValidStopSeconds(seconds float64) bool { return seconds > 0 && seconds < maxStopSeconds }

func secondsToDuration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}

// NoteImport records that this site has imported content from a disk: see StoppedError.Imported.
func (f *Fetcher) NoteImport() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lastImport = time.Now()
}

// withImport returns stop with Imported set to the time of this site's last import, if that time is later.
func (f *Fetcher) withImport(stop StoppedError) StoppedError {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lastImport.After(stop.Imported) {
		stop.Imported = f.lastImport
	}
	return stop
}

// delayStopForOlder waits before a StoppedError is returned to an agent of an earlier version, which would
// otherwise ask again every two seconds. Such an agent sends no priority.
func (s *Server) delayStopForOlder(ctx context.Context, out *sender, err error) {
	_, stopped := StopOf(err)
	isOlderAgent := out.req.GetPriority() == transferv1.Priority_PRIORITY_UNSPECIFIED
	if !stopped || !isOlderAgent {
		return
	}

	// Report the wait to the agent, so that it does not treat the stream as stalled.
	out.isHeldBack.Store(true)
	stopReporting := s.reportWaiting(ctx, out.req, out)
	defer stopReporting()
	_ = wait.For(ctx, 2*nextWaiting)
}
