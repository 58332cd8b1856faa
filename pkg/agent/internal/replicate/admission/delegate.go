package admission

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Members that share a registry all hear of each push. So that a verifier admits each image only once, they ask the
// one whose name comes first. Each request needs a run that starts after it, since it may follow a new signature.
// The order by name can form no cycle, even if their rosters differ.

// delegateTimeout limits one call to that member. The call is repeated while its verifier runs.
const delegateTimeout = 30 * time.Second

// delegate gets the result of a check from the first member that shares this registry. ok is false if this member must
// run the verifier itself, because it is the first, or because the other one gives no verdict.
func (c *Checker) delegate(ctx context.Context, key checkKey) (_ result, ok bool) {
	first := c.Config.Site
	for _, site := range c.Members.Sharing() {
		first = min(first, site)
	}
	if first == c.Config.Site {
		return result{}, false
	}

	req := Request{Ref: catalog.PinRef(key.repository, key.digest), Digest: key.digest, Verifiers: []string{key.verifier}}
	began := time.Now()
	for {
		callCtx, cancel := context.WithTimeout(ctx, delegateTimeout)
		err := c.askMember(callCtx, first, "site "+c.Config.Site, req, began)
		cancel()

		if err == nil {
			return result{isAdmitted: true}, true
		}
		for _, detail := range status.Convert(err).Details() {
			if refusal, isRefusal := detail.(*adminv1.VerifierRefusal); isRefusal {
				return result{state: causes.Refused, reason: refusal.GetReason()}, true
			}
		}
		if !IsRunning(err) || ctx.Err() != nil {
			return result{}, false
		}
	}
}

// askMember asks another member for the verdicts on an image, for a command that began at the time since.
func (c *Checker) askMember(ctx context.Context, site, user string, req Request, since time.Time) error {
	_, err := c.Members.Ask(ctx, site, user, &adminv1.PublishRequest{
		Look: req.Ref.String(),
		Verify: &adminv1.Verification{
			Digest:    req.Digest,
			Verifiers: req.Verifiers,
			Waited:    durationpb.New(time.Since(since)),
		},
	})
	return err
}

// WithRefusal returns answer, the error for a member that has asked for verdicts. If its cause is a refusal, it adds
// the verifier's reason.
func WithRefusal(answer, cause error) error {
	verdict, ok := errors.AsType[*causes.VerdictError](cause)
	if !ok || verdict.State != causes.Refused {
		return answer
	}

	detailed, err := status.Convert(answer).WithDetails(&adminv1.VerifierRefusal{Reason: verdict.Reason})
	if err != nil {
		return answer
	}
	return detailed.Err()
}
