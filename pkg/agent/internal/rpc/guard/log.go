package guard

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/identity"
)

// beginLog writes a call to the log of calls if the call changes something. It returns the function that logs
// the result, which must be called when the call has ended. refusal is the error with which the guard refuses
// the call, or nil.
func (g *Guard) beginLog(
	ctx context.Context, method string, rules access.Method, caller Caller, req any, refusal error,
) (end func(resp any, err error)) {
	noop := func(any, error) {}
	if !g.needsLogEntry(rules, caller, req, refusal) {
		return noop
	}

	entry := calls.Call{
		User:     caller.Name,
		Identity: caller.identity,
		Action:   method[strings.LastIndexByte(method, '/')+1:],
		Subjects: g.subjectsOf(req),
	}
	if len(entry.Subjects) == 0 {
		entry.Subjects = []string{g.Group}
	}
	options, reason := optionsAndReason(req)
	entry.Action += options
	if id, ok := identity.PeerID(ctx); ok {
		entry.Identity = id.String()
	}
	entry.From = g.originOf(ctx)

	if refusal != nil {
		entry.Result = calls.Denied
		entry.Message = status.Convert(refusal).Message()
		// A client may retry endlessly, so a refusal with the same key is not logged each time.
		key := strings.Join(append(entry.Subjects, entry.Identity, entry.Action), " ")
		if g.loggedRefusals.ShouldLog(key) {
			// The entry already has its result, so the function that Begin returns is not needed.
			g.Log.Begin(entry)
		}
		return noop
	}

	logResult := g.Log.Begin(entry)
	return func(resp any, err error) {
		warnings := warningsOf(resp)
		switch {
		case err == nil && len(warnings) > 0:
			// An entry has one message, so each further warning gets an entry of its own.
			logResult(calls.Done, warnings[0])
			entry.Action += " continued"
			entry.Result = calls.Done
			for _, warning := range warnings[1:] {
				entry.Message = warning
				g.Log.Begin(entry)
			}
		case err == nil:
			logResult(calls.Done, reason)
		case status.Code(err) == codes.PermissionDenied:
			logResult(calls.Denied, status.Convert(err).Message())
		default:
			logResult(calls.Failed, status.Convert(err).Message())
		}

		if applied, ok := resp.(*adminv1.ApplySettingsResponse); ok && err == nil {
			g.logKinds(entry, applied)
		}
	}
}

// needsLogEntry reports whether a call belongs in the log of calls. refusal is as for beginLog.
func (g *Guard) needsLogEntry(rules access.Method, caller Caller, req any, refusal error) bool {
	verb := rules.VerbFor(req)
	if g.Log == nil || verb == access.View || rules.Reads {
		return false
	}

	// Only the agent that the user called logs the call. The leader does not log a call that a member has
	// forwarded to it.
	if caller.isForwarded {
		return false
	}

	// A method without a verb is only for agents, which call such methods all the time. So a call is logged only
	// if it comes from a person, and is refused.
	isRefusedPerson := !caller.isAgent() && status.Code(refusal) == codes.PermissionDenied
	if verb == "" && !isRefusedPerson {
		return false
	}

	// Each cluster reports every few seconds, so a report is logged only if it is refused or retires the cluster.
	if report, ok := req.(*adminv1.ReportClusterRequest); ok {
		return refusal != nil || report.GetRetire()
	}
	return true
}

// originOf returns where a call came from, for the field From of its log entry.
func (g *Guard) originOf(ctx context.Context) string {
	var addr string
	if p, ok := peer.FromContext(ctx); ok {
		addr = p.Addr.String()
	}

	switch {
	case g.EntryPoint == Tunnel: // a tunnel has no addresses
		return grouppath.Parent(g.Group)
	case g.EntryPoint == Socket && addr != "": // setup.SocketUsers has put the Unix user into the address
		return "socket of " + addr
	case addr == "":
		return "socket"
	}
	return addr
}

// optionsAndReason returns the options of a request, and the reason that the user gave for it, if any. The options
// are words that the log appends to the method's name. Examples are " undo", and " continue past window" for a
// rollout that is continued outside its window.
func optionsAndReason(req any) (options, reason string) {
	if r, ok := req.(interface{ GetVerb() string }); ok {
		options += " " + r.GetVerb()
	}
	if r, ok := req.(interface{ GetPast() string }); ok && r.GetPast() != "" {
		options += " past " + r.GetPast()
	}
	if r, ok := req.(interface{ GetUndo() bool }); ok && r.GetUndo() {
		options += " undo"
	}
	if r, ok := req.(interface{ GetRetire() bool }); ok && r.GetRetire() {
		options += " retire"
	}

	if r, ok := req.(interface{ GetReason() string }); ok {
		reason = r.GetReason()
	}

	if r, ok := req.(*adminv1.SetFreezeRequest); ok {
		if r.GetThaw() {
			options += " thaw"
		}
		if x := r.GetException(); x != nil {
			options += " exception"
			reason = x.GetReason()
		}
	}

	if r, ok := req.(*adminv1.OverrideRateRequest); ok {
		reason = r.GetOverride().GetReason()
		if r.GetOverride() == nil {
			options += " end"
		}
	}

	if r, ok := req.(interface{ GetDryRun() bool }); ok && r.GetDryRun() {
		options += " dry-run"
	}
	return options, reason
}

// subjectsOf returns the names that a request is about, such as refs, groups and sites. For a rollout, it also
// returns the rollout's refs.
func (g *Guard) subjectsOf(req any) (subjects []string) {
	// These fields are common to many requests.
	if r, ok := req.(interface{ GetRef() string }); ok {
		subjects = append(subjects, r.GetRef())
	}
	if r, ok := req.(interface{ GetExactRef() string }); ok && r.GetExactRef() != "" {
		ref, _, _ := strings.Cut(r.GetExactRef(), "@")
		subjects = append(subjects, ref)
	}
	if r, ok := req.(interface{ GetRefs() []string }); ok {
		subjects = append(subjects, r.GetRefs()...)
	}
	if r, ok := req.(interface{ GetId() string }); ok {
		subjects = append(subjects, r.GetId())
		for _, item := range g.Tables.Rollout(r.GetId()).GetItems() {
			subjects = append(subjects, item.GetRepository()+":"+item.GetTag())
		}
	}
	if r, ok := req.(interface{ GetGroup() string }); ok {
		subjects = append(subjects, r.GetGroup())
	}
	if r, ok := req.(interface{ GetSite() string }); ok {
		subjects = append(subjects, r.GetSite())
	}
	if r, ok := req.(interface{ GetUser() string }); ok {
		subjects = append(subjects, r.GetUser())
	}

	// These fields belong to particular requests.
	switch r := req.(type) {
	case *adminv1.CreateTokenRequest:
		subjects = append(subjects, r.GetRegistryHosts()...)
		if t := r.GetReporter(); t != nil {
			subjects = append(subjects, "reporter/"+t.GetName())
		}
	case *adminv1.ReportClusterRequest:
		subjects = append(subjects, r.GetCluster())
	case *adminv1.SetFreezeRequest:
		subjects = append(subjects, r.GetException().GetRollout())
	case *adminv1.StartRolloutRequest:
		// Add the refs that the rollout writes, if it promotes to another repository or tag.
		for _, ref := range r.GetRefs() {
			if r.GetTo() != "" || r.GetAs() != "" {
				ref, _, _ = strings.Cut(ref, "@")
				repository, tag, _ := strings.Cut(ref, ":")
				subjects = append(subjects, cmp.Or(r.GetTo(), repository)+":"+cmp.Or(r.GetAs(), tag))
			}
		}
	case *adminv1.TakeOverRequest:
		subjects = slices.Concat(subjects, []string{r.GetRule()}, r.GetSites(), r.GetRepositories())
	case *adminv1.ChangePullAccountRequest:
		subjects = slices.Concat(subjects, []string{r.GetName()}, r.GetGroups(), r.GetRepositories())
	case *adminv1.AcceptEpochRequest:
		subjects = append(subjects, r.GetEpoch())
	default:
		subjects = append(subjects, settingsSubjects(req)...)
	}
	if r, ok := req.(interface{ GetAll() bool }); ok && r.GetAll() {
		// "**" is the pattern that matches everything.
		subjects = append(subjects, "**")
	}

	// Drop the fields that were not set.
	kept := subjects[:0]
	for _, s := range subjects {
		if s != "" {
			kept = append(kept, s)
		}
	}
	return kept
}
