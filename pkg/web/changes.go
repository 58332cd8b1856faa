package web

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/text/duration"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Changes makes the calls of AdminService that change something, on behalf of a reader, who is the person that
// uses the page. The agent checks and logs these calls like all others. Make also gets the calls that prepare a
// promotion: its dry run, and the request for the plans.
//
// Each button of the page has a verb and sends a form. changeOf turns the verb and the form into a Change.
// allowedActions uses the Change to decide whether to display the button, and applyChange makes the call when
// the button is pressed.
type Changes interface {
	// Allowed returns the subset of changes that the reader's roles allow, so that the page can hide the other
	// buttons.
	Allowed(ctx context.Context, changes []Change) []Change
	// Make performs the call of a change, and fills in its Response. Errors are gRPC statuses.
	Make(ctx context.Context, c Change) error
}

// Change is the call of AdminService behind a button of the page.
type Change struct {
	// Verb names the button, such as "approve".
	Verb string
	// Method is the full name of a method of AdminService.
	Method string
	// Request is the request to send. Response is an empty message of the method's response type, for
	// Changes.Make to fill in.
	Request, Response proto.Message
}

var (
	// rolloutVerbs are the verbs that /api/v1/rollouts/ID/actions can list.
	rolloutVerbs = []string{
		catalog.SteerApprove, catalog.SteerReject, catalog.SteerPause, catalog.SteerResume, catalog.SteerRollback,
	}
	// allVerbs are the verbs of all buttons. These do not concern an existing rollout:
	//
	//   - "promote" starts a rollout. Its dialog first sends the verb "preview", which needs the same role.
	//   - "settle" resolves a conflict.
	//   - "allow" lets deletions of tags that wait for approval reach all sites. "restore" brings the tags back.
	//   - "override" replaces the bandwidth limit of a link for a while, and "end-override" ends that.
	//   - "freeze" stops all changes of a group's tags for a while, and "thaw" ends that.
	allVerbs = append(slices.Clone(rolloutVerbs), catalog.SteerRetry, catalog.SteerSkip, catalog.SteerAbort,
		"promote", "settle", "allow", "restore", "override", "end-override", "freeze", "thaw")

	errNoAction = status.Error(codes.NotFound, "the page has no such action")
)

// steerChange returns the change that applies a verb, such as "approve", to the rollout in a form.
func steerChange(verb string, form url.Values) Change {
	req := &adminv1.SteerRolloutRequest{
		Id:     form.Get("rollout"),
		Verb:   verb,
		Group:  form.Get("group"),
		Reason: form.Get("reason"),
	}
	return Change{verb, adminv1.AdminService_SteerRollout_FullMethodName, req, &adminv1.SteerRolloutResponse{}}
}

// changeOf returns the change that a verb and a form ask for. It returns errNoAction for an unknown verb.
//
// If a value in the form is invalid, it returns an error, but also the change. allowedActions needs that to check
// the reader's roles before the form is filled in. Such a change must not be made.
func changeOf(verb string, form url.Values) (Change, error) {
	group := form.Get("group")
	reason := form.Get("reason")

	switch verb {
	case "preview":
		return previewChange(verb, form)
	case "promote":
		return promoteChange(verb, form)
	case "settle":
		req := &adminv1.SettleConflictRequest{Ref: form.Get("ref"), Keep: form.Get("keep")}
		method := adminv1.AdminService_SettleConflict_FullMethodName
		return Change{verb, method, req, &adminv1.SettleConflictResponse{}}, nil
	case "allow":
		req := &adminv1.AllowDeletionsRequest{Refs: strings.Fields(form.Get("ref"))}
		method := adminv1.AdminService_AllowDeletions_FullMethodName
		return Change{verb, method, req, &adminv1.AllowDeletionsResponse{}}, nil
	case "restore":
		req := &adminv1.RestoreDeletionsRequest{Refs: strings.Fields(form.Get("ref"))}
		method := adminv1.AdminService_RestoreDeletions_FullMethodName
		return Change{verb, method, req, &adminv1.RestoreDeletionsResponse{}}, nil
	case "override":
		override, formErr := overrideOf(form)
		return overrideChange(verb, &adminv1.OverrideRateRequest{Group: group, Override: override}), formErr
	case "end-override":
		// A request without an override ends the current one.
		return overrideChange(verb, &adminv1.OverrideRateRequest{Group: group}), nil
	case "freeze":
		until, formErr := endTimeOf(form)
		return freezeChange(verb, &adminv1.SetFreezeRequest{Group: group, Until: until, Reason: reason}), formErr
	case "thaw":
		return freezeChange(verb, &adminv1.SetFreezeRequest{Group: group, Thaw: true, Reason: reason}), nil
	}

	// All other known verbs apply to a rollout.
	if !slices.Contains(allVerbs, verb) {
		return Change{}, errNoAction
	}
	return steerChange(verb, form), nil
}

func overrideChange(verb string, req *adminv1.OverrideRateRequest) Change {
	return Change{verb, adminv1.AdminService_OverrideRate_FullMethodName, req, &adminv1.OverrideRateResponse{}}
}

func freezeChange(verb string, req *adminv1.SetFreezeRequest) Change {
	return Change{verb, adminv1.AdminService_SetFreeze_FullMethodName, req, &adminv1.SetFreezeResponse{}}
}

// overrideOf parses the form for an override, which replaces the bandwidth limit of a link for a limited time.
func overrideOf(form url.Values) (*catalogv1.RateOverride, error) {
	rate, err := budget.ParseRate(strings.TrimSpace(form.Get("rate")))
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, "the rate is not valid; write one such as 10Mbps, 0 or unlimited")
	}
	until, err := endTimeOf(form)
	return &catalogv1.RateOverride{Rate: rate, Until: until, Reason: form.Get("reason")}, err
}

// endTimeOf returns when an override or a freeze ends, from the duration in the form's field "for". It does
// not check the upper limits of the duration, which are left to the agent.
func endTimeOf(form url.Values) (*timestamppb.Timestamp, error) {
	d, err := duration.Parse(form.Get("for"))
	if err != nil || d < time.Second {
		return nil, status.Error(codes.InvalidArgument, "the duration is not valid; write one such as 2h")
	}
	return timestamppb.New(time.Now().Add(d)), nil
}

// allowedActions returns the subset of verbs that a reader may use for the rollout, the refs or the group in a
// form.
func allowedActions(ctx context.Context, reader *Reader, verbs []string, form url.Values) RolloutActions {
	changes := make([]Change, len(verbs))
	for i, verb := range verbs {
		// The error is ignored, because roles do not depend on the values that may be missing from the form.
		changes[i], _ = changeOf(verb, form)
	}

	doc := RolloutActions{SchemaVersion: view.SchemaVersion, Actions: []string{}}
	for _, c := range reader.changes().Allowed(ctx, changes) {
		doc.Actions = append(doc.Actions, c.Verb)
	}
	return doc
}

// applyChange makes a change on behalf of a reader, and returns the document that describes the result.
func (s *Server) applyChange(r *http.Request, reader *Reader, change Change) (any, error) {
	// Another web site could make the browser send this request, with the reader's cookie.
	if err := s.crossOrigin.Check(r); err != nil {
		return nil, status.Error(codes.PermissionDenied, "this request comes from another web site")
	}

	if err := reader.changes().Make(r.Context(), change); err != nil {
		return nil, err
	}

	// Let the watched documents display the change soon.
	start, isPromotion := change.Request.(*adminv1.StartRolloutRequest)
	if !start.GetDryRun() {
		s.hub.markAllStale()
	}

	if isPromotion {
		return promotionOf(start, change.Response.(*adminv1.StartRolloutResponse)), nil
	}
	return resultOf(change), nil
}

// resultOf describes the result of a change that was made. Despite its name, RolloutAction is the document for
// every kind of change except a promotion. Its field Except counts the refs to which the change does not fully apply.
func resultOf(change Change) RolloutAction {
	doc := RolloutAction{SchemaVersion: view.SchemaVersion}
	switch resp := change.Response.(type) {
	case *adminv1.SteerRolloutResponse:
		doc.Phase = resp.GetRollout().GetPhase()
		doc.Unchanged = view.Clean(resp.GetUnchanged())
	case *adminv1.AllowDeletionsResponse:
		// These refs have changed since their deletion.
		doc.Except = uint64(resp.GetChanged())
	case *adminv1.SetFreezeResponse:
		// The policy of these refs shortens the freeze.
		for _, shorter := range resp.GetShorter() {
			doc.Except += shorter.GetRefs()
		}
	}
	return doc
}

// changes returns the reader's Changes. If the reader has none, it returns an adapter for the older interface
// Steering.
func (r *Reader) changes() Changes {
	if r.Changes != nil {
		return r.Changes
	}
	return steeringAdapter{r.Steering}
}
