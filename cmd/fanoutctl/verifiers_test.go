package main

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/cause"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// slowVerifier is a headquarters whose verifier refuses an image during the third call.
type slowVerifier struct {
	fake
	calls atomic.Int32
}

func (h *slowVerifier) StartRollout(context.Context, *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
	condition := &treev1.Trouble{ExactCause: cause.VerifierRuns, Summary: "it is still checking", Mend: "wait"}
	if h.calls.Add(1) >= 3 {
		condition = &treev1.Trouble{ExactCause: cause.VerifierRefuses, Summary: "it refuses", Mend: "sign it"}
	}
	detailed, _ := status.New(codes.FailedPrecondition, condition.Summary).WithDetails(condition)
	return nil, detailed.Err()
}

func TestPromote_WaitsForTheVerdict(t *testing.T) {
	r := runTyping(t, "", "--server", onSocket(t, &slowVerifier{}), "promote", "app/web:1", "--yes")
	if r.code != exitFailed || strings.Count(r.err, "it is still checking") != 1 || !strings.Contains(r.err, "it refuses") {
		t.Errorf("%+v", r)
	}
}

// restartingAgent breaks the connection while an image waits for its signature. Afterwards the tag has another image.
type restartingAgent struct {
	fake
	calls atomic.Int32
}

func (s *restartingAgent) Publish(req *adminv1.PublishRequest, stream grpc.ServerStreamingServer[adminv1.PublishResponse]) error {
	refused := "sha256:" + strings.Repeat("1", 64)
	if s.calls.Add(1) == 1 {
		_ = stream.Send(&adminv1.PublishResponse{Ref: "app/web:1", Digest: refused, Message: "it refuses"})
		return status.Error(codes.Unavailable, "the agent stops")
	}
	if req.GetExactRef() == "app/web:1@"+refused {
		return status.Error(codes.FailedPrecondition, "the tag has another image")
	}
	return stream.Send(&adminv1.PublishResponse{Ref: "app/web:1", Revision: 1, Done: true})
}

func TestPublish_WaitsForTheSameImageAfterABrokenConnection(t *testing.T) {
	r := runTyping(t, "", "--server", onSocket(t, &restartingAgent{}), "publish", "app/web:1", "--wait")
	if r.code != exitFailed || !strings.Contains(r.err, "the tag has another image") {
		t.Errorf("%+v", r)
	}
}

func TestPublish_AdmitNeedsOneDigestAndAReason(t *testing.T) {
	image := "app/web:1@sha256:" + strings.Repeat("0", 64)
	for _, args := range [][]string{
		{"app/web:1", "--admit", "why"},
		{image, "app/web:2", "--admit", "why"},
		{image, "--admit", " "},
		{"--existing", "--admit", "why"},
	} {
		r := runTyping(t, "", append([]string{"--server", onSocket(t, &fake{}), "publish"}, args...)...)
		if r.code != exitUsage || !strings.Contains(r.err, "--admit") {
			t.Errorf("%q: %+v", args, r)
		}
	}
}
