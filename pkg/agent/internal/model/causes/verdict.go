package causes

import (
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// VerdictState is why a verifier has not admitted an image.
type VerdictState int

// These are the reasons for a missing admission.
const (
	// Running means that the verifier is checking the image, or waits for its turn.
	Running VerdictState = iota
	// Refused means that the verifier has exited with a code other than 0.
	Refused
	// Failed means that the verifier is missing, has crashed or has run out of time.
	Failed
)

// VerdictError means that an image may not leave headquarters, because a verifier has not admitted it.
type VerdictError struct {
	// Ref is the ref under which the registry has the image.
	Ref      catalog.Ref
	Digest   string
	Verifier string
	State    VerdictState
	// Reason is the last line of the output for a refusal, and the error for a failure.
	Reason string
	// Runs is how often the verifier has run for the image.
	Runs int
	// RetryIn is the time until the next run is due.
	RetryIn time.Duration
}

func (e *VerdictError) Error() string {
	switch e.State {
	case Refused:
		return fmt.Sprintf("the verifier %s refuses %s: %s", e.Verifier, e.Digest, e.Reason)
	case Failed:
		return fmt.Sprintf("the verifier %s gives no verdict on %s: %s", e.Verifier, e.Digest, e.Reason)
	}
	return fmt.Sprintf("the verifier %s is still checking %s", e.Verifier, e.Digest)
}

// hasVerdictState returns a function that reports whether an error is a VerdictError with the given state.
func hasVerdictState(state VerdictState) func(error) bool {
	return func(err error) bool {
		verdict, ok := errors.AsType[*VerdictError](err)
		return ok && verdict.State == state
	}
}

// addVerdictDetails adds the placeholders of a VerdictError.
func addVerdictDetails(vals values, err error) {
	verdict, ok := errors.AsType[*VerdictError](err)
	if !ok {
		return
	}

	name := verdict.Ref.String()
	if catalog.PinnedDigest(verdict.Ref.Tag) != "" {
		name = verdict.Ref.Repository
	}
	vals["{verifier}"] = verdict.Verifier
	vals["{image}"] = verdict.Ref.Repository + "@" + digests.Short(verdict.Digest)
	vals["{exactRef}"] = name + "@" + verdict.Digest
	if verdict.Reason != "" {
		vals["{figures}"] = sentence.Quote(verdict.Reason)
	}
}

// IsVerifierRefusal reports whether an explanation means that a verifier refuses an image.
func IsVerifierRefusal(t *treev1.Trouble) bool { return Exact(t) == cause.VerifierRefuses }

// IsVerifierRunning reports whether an explanation means that a verifier has not finished yet.
func IsVerifierRunning(t *treev1.Trouble) bool { return Exact(t) == cause.VerifierRuns }

// IsMissingVerdict reports whether an explanation means that a verifier refuses an image, fails or has not finished.
func IsMissingVerdict(t *treev1.Trouble) bool {
	return IsVerifierRefusal(t) || IsVerifierRunning(t) || Exact(t) == cause.VerifierFails
}

// SubjectError means that the tag of a signature is not published, because the image that it signs is not.
type SubjectError struct{ Ref catalog.Ref }

func (e *SubjectError) Error() string {
	return fmt.Sprintf("%s belongs to an image that is not published, and the policy of its repository requires a "+
		"verifier; publish that image, and this tag follows", e.Ref)
}

// GRPCStatus returns the status for a client that asked to publish the tag.
func (e *SubjectError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}
