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

	entry, reason := g.newLogEntry(ctx, method, caller, req)
	if refusal != nil {
		g.logRefusal(entry, refusal)
		return noop
	}

	logResult := g.Log.Begin(entry)
	return func(resp any, err error) {
		if err != nil {
			logResult(resultOfError(err), status.Convert(err).Message())
			return
		}

		// An entry has one message. That is the first warning if there is one, and otherwise the user's reason.
		if warnings := warningsOf(resp); len(warnings) > 0 {
			logResult(calls.Done, warnings[0])
			g.logFurtherWarnings(entry, warnings[1:])
		} else {
			logResult(calls.Done, reason)
		}

		if applied, ok := resp.(*adminv1.ApplySettingsResponse); ok {
			g.logKinds(entry, applied)
		}
	}
}

// newLogEntry returns the entry for a call, without a result, and the reason that the user gave, if any.
func (g *Guard) newLogEntry(ctx context.Context, method string, caller Caller, req any) (entry calls.Call, reason string) {
	entry = calls.Call{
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
	return entry, reason
}

// logRefusal logs a call that the guard has refused. A client may retry endlessly, so the same refusal is not
// logged each time.
func (g *Guard) logRefusal(entry calls.Call, refusal error) {
	entry.Result = calls.Denied
	entry.Message = status.Convert(refusal).Message()
	key := strings.Join(append(entry.Subjects, entry.Identity, entry.Action), " ")
	if g.loggedRefusals.ShouldLog(key) {
		// The entry already has its result, so the function that Begin returns is not needed.
		g.Log.Begin(entry)
	}
}

// logFurtherWarnings logs each warning as a complete entry that continues the given one.
func (g *Guard) logFurtherWarnings(entry calls.Call, warnings []string) {
	entry.Action += " continued"
	entry.Result = calls.Done
	for _, warning := range warnings {
		entry.Message = warning
		g.Log.Begin(entry)
	}
}

// resultOfError returns the result to log for a call whose handler has returned err.
func resultOfError(err error) string {
	if status.Code(err) == codes.PermissionDenied {
		return calls.Denied
	}
	return calls.Failed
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

// subjectsOf returns the names that a request is about, such as refs, groups and sites.
func (g *Guard) subjectsOf(req any) []string {
	subjects := append(g.commonSubjects(req), particularSubjects(req)...)
	if r, ok := req.(interface{ GetAll() bool }); ok && r.GetAll() {
		// "**" is the pattern that matches everything.
		subjects = append(subjects, "**")
	}

	// Drop the fields that were not set.
	return slices.DeleteFunc(subjects, func(s string) bool { return s == "" })
}

// commonSubjects returns the names in the fields that many kinds of requests have. An ID is that of a rollout,
// whose refs are returned, too.
func (g *Guard) commonSubjects(req any) (subjects []string) {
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
	return subjects
}

// particularSubjects returns the names in the fields that belong to one kind of request.
func particularSubjects(req any) []string {
	switch r := req.(type) {
	case *adminv1.CreateTokenRequest:
		subjects := slices.Clone(r.GetRegistryHosts())
		if t := r.GetReporter(); t != nil {
			subjects = append(subjects, "reporter/"+t.GetName())
		}
		return subjects
	case *adminv1.ReportClusterRequest:
		return []string{r.GetCluster()}
	case *adminv1.SetFreezeRequest:
		return []string{r.GetException().GetRollout()}
	case *adminv1.StartRolloutRequest:
		return destinationRefs(r)
	case *adminv1.TakeOverRequest:
		return slices.Concat([]string{r.GetRule()}, r.GetSites(), r.GetRepositories())
	case *adminv1.ChangePullAccountRequest:
		return slices.Concat([]string{r.GetName()}, r.GetGroups(), r.GetRepositories())
	case *adminv1.AcceptEpochRequest:
		return []string{r.GetEpoch()}
	}
	return settingsSubjects(req)
}

// destinationRefs returns the refs that a rollout writes if it promotes to another repository (To) or to
// another tag (As). Otherwise it returns nil.
func destinationRefs(r *adminv1.StartRolloutRequest) (refs []string) {
	if r.GetTo() == "" && r.GetAs() == "" {
		return nil
	}
	for _, source := range r.GetRefs() {
		withoutDigest, _, _ := strings.Cut(source, "@")
		repository, tag, _ := strings.Cut(withoutDigest, ":")
		refs = append(refs, cmp.Or(r.GetTo(), repository)+":"+cmp.Or(r.GetAs(), tag))
	}
	return refs
}
