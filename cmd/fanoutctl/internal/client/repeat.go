package client

import (
	"path"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/rolloutid"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// isAboutOneAgent reports whether a request is about the agent that receives it, rather than about its group.
// Such a request never fails over, since it would mean something else at another member.
func isAboutOneAgent(req any) bool {
	switch req := req.(type) {
	case *adminv1.AcceptClockRequest:
		return true
	case *adminv1.DoctorRequest:
		// Here limits the checks to the agent that receives the request.
		return req.GetHere()
	case *adminv1.BugReportRequest:
		// Without a site, the report is about the agent that receives the request.
		return req.GetSite() == ""
	}
	return false
}

// isRepeatable reports whether a request may be sent again after an agent may have acted on it. Requests that
// only read are repeatable. A request that changes something is repeatable only if it is listed here.
//
// The changes that are not listed can do harm when repeated. A second approval could pass the next gate, and a
// second "member lead" could move the leadership again. Others would undo what a colleague has done in the
// meantime, or report a failure although their first attempt has succeeded.
func isRepeatable(method string, req any) bool {
	switch req := req.(type) {
	case *adminv1.PublishRequest:
		// An image that is already published gets no second revision.
		return true
	case *adminv1.AdmitRequest:
		// The catalog stores an admission only once.
		return true
	case *adminv1.CreateTokenRequest:
		// The client generates the token, and the catalog stores it only once.
		return true
	case *adminv1.ChangePullAccountRequest:
		// The client computes the hash, and an account stores the same hash only once.
		return req.GetHash() != nil
	case *adminv1.ReportClusterRequest:
		// A report replaces the cluster's previous report.
		return !req.GetRetire()
	case *adminv1.VerifyRequest:
		// A repair writes only the content that is still damaged.
		return true
	case *adminv1.StartRolloutRequest:
		// A second request with the same ID returns the rollout that the first has started.
		return req.GetDryRun() || req.GetRolloutId() != ""
	case *adminv1.SteerRolloutRequest:
		// A rollback is final, so a second rollback changes nothing.
		return req.GetVerb() == catalog.SteerRollback
	}

	// The permission that a method requires shows whether the method only reads.
	permission := access.Methods[method]
	return permission.Anybody || permission.Reads || permission.VerbFor(req) == access.View
}

// isResumable reports whether a stream may be restarted after some of its messages have arrived. Only the
// publish of a single ref is resumable: each of its messages describes a state, so receiving one twice does no
// harm. The publish of all existing tags is not resumable. Watches are not resumed here either, because they
// reconnect by themselves.
func isResumable(req any) bool {
	publish, ok := req.(*adminv1.PublishRequest)
	return ok && !publish.GetExisting()
}

// withRolloutID returns a copy of a StartRolloutRequest with a random rollout ID, which makes the request
// repeatable. It returns dry runs and other requests unchanged, and also a request whose caller has chosen an ID in
// order to repeat it.
func withRolloutID(req any) any {
	start, ok := req.(*adminv1.StartRolloutRequest)
	if !ok || start.GetDryRun() || start.GetRolloutId() != "" {
		return req
	}
	start = proto.CloneOf(start)
	start.RolloutId = rolloutid.New()
	return start
}

// withFailover returns a copy of a PublishRequest with Failover set, and returns other requests unchanged.
// Failover makes the agent ask the other members for the image first, because the image may have been pushed
// to another member's registry.
func withFailover(req any) any {
	publish, ok := req.(*adminv1.PublishRequest)
	if !ok {
		return req
	}
	publish = proto.CloneOf(publish)
	publish.Failover = true
	return publish
}

// checkCommand returns the command with which the user can check whether a call of the method has taken
// effect. It is needed for calls that are not repeatable.
func checkCommand(method string) string {
	switch path.Base(method) {
	case "StartRollout", "SteerRollout":
		return "fanoutctl rollout list"
	case "Unpublish", "Purge", "Undo":
		return "fanoutctl where REF"
	case "SettleConflict":
		return "fanoutctl conflicts"
	case "AllowDeletions", "RestoreDeletions":
		return "fanoutctl deletions"
	case "AddMember", "RemoveMember", "Lead":
		return "fanoutctl member list"
	case "ApplySettings", "SetAccess", "SetBudgets", "SetGroupConfigs", "SetPlan", "SetPolicies":
		return "fanoutctl get"
	case "OverrideRate":
		return "fanoutctl links"
	case "ChangePullAccount":
		return "fanoutctl pull-account list"
	case "ReportCluster":
		return "fanoutctl events"
	case "DeleteToken":
		return "fanoutctl token list"
	case "SetFreeze", "ForgetGroup", "AcceptEpoch", "AcceptClock":
		return "fanoutctl tree"
	}
	return "fanoutctl audit"
}
