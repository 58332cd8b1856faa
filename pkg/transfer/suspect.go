package transfer

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// A receiver that has got a corrupt blob marks its next requests for it as suspect. The server then reads its own copy
// again. If that is damaged, it drops the copy, and fetches the blob again.

const (
	// verifyEvery is the shortest time between two verifications of the same suspected blob.
	verifyEvery = time.Minute
	// verifyPauseFactor lengthens that time for a large blob, to this many times as long as its verification took.
	verifyPauseFactor = 50
	// maxVerified is the number of finished verifications that a server remembers.
	maxVerified = 1024
)

// blobVerifier is an optional interface of Local.
type blobVerifier interface {
	// VerifyBlob reads a whole blob, and removes it if it does not match its digest.
	VerifyBlob(ctx context.Context, repository, digest string, size int64) error
}

// verification is the last verification of a suspected blob.
type verification struct {
	done chan struct{}
	// next is when the blob may be verified again. It is zero until done is closed, and is guarded by Server.mu.
	next time.Time
}

func (v *verification) isRunning() bool { return v.next.IsZero() }

func (v *verification) mayRepeatAt(now time.Time) bool { return !v.isRunning() && !now.Before(v.next) }

// awaitVerification waits until the blob of a request is verified. It returns at once if that was done a short time ago.
func (s *Server) awaitVerification(ctx context.Context, req *transferv1.FetchRequest, out *sender) error {
	out.isHeldBack.Store(true)
	defer out.isHeldBack.Store(false)

	select {
	case <-s.verifyIfDue(ctx, req).done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// verifyIfDue returns the last verification of a request's blob, and starts one if it is due. The verification outlives the
// request, since a large blob takes longer than a receiver waits.
func (s *Server) verifyIfDue(ctx context.Context, req *transferv1.FetchRequest) *verification {
	s.mu.Lock()
	defer s.mu.Unlock()

	began := time.Now()
	last := s.verifications[req.GetDigest()]
	if last != nil && !last.mayRepeatAt(began) {
		return last
	}
	if len(s.verifications) >= maxVerified {
		maps.DeleteFunc(s.verifications, func(_ string, v *verification) bool { return !v.isRunning() })
	}

	v := &verification{done: make(chan struct{})}
	s.verifications[req.GetDigest()] = v
	go func() {
		defer close(v.done)
		s.verify(context.WithoutCancel(ctx), req)

		s.mu.Lock()
		defer s.mu.Unlock()
		v.next = began.Add(max(verifyEvery, verifyPauseFactor*time.Since(began)))
	}()
	return v
}

// verify reads a blob in the spool or the registry, which drop it if it is damaged.
func (s *Server) verify(ctx context.Context, req *transferv1.FetchRequest) {
	digest := req.GetDigest()
	err := s.cfg.Spool.Verify(ctx, digest)
	verifier, canVerify := s.cfg.Local.(blobVerifier)
	if canVerify && err != nil {
		// The spool has no intact copy, so the registry may have sent the bytes, or may have the same file.
		registryErr := verifier.VerifyBlob(ctx, req.GetPurpose().GetRepository(), digest, req.GetSize())
		s.logVerifyError(digest, registryErr)
	}
	s.logVerifyError(digest, err)
}

// logVerifyError logs the error of a verification, unless it only means that there was nothing to verify.
func (s *Server) logVerifyError(digest string, err error) {
	isAbsent := errors.Is(err, ErrNotFound) || errors.Is(err, store.ErrNotFound) || errors.Is(err, store.ErrIncomplete)
	if err != nil && !isAbsent {
		s.log.Warn("verifying suspected content", "digest", digest, "error", err)
	}
}
