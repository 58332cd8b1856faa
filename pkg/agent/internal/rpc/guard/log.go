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

// begin logs a call that changes something, and returns what must be called when it has ended. refusal is the
// reason if it is refused. Only the agent that a user called logs the call, not the root to which it is forwarded.
func (g *Guard) begin(
	ctx context.Context, method string, m access.Method, c Caller, req any, refusal error,
) (end func(resp any, err error)) {
	none := func(any, error) {}
	verb := m.VerbFor(req)
	if g.Log == nil || verb == access.View || m.Reads || c.forwarded {
		return none
	}
	if verb == "" && (c.Agent.Site != "" || status.Code(refusal) != codes.PermissionDenied) {
		return none // agents call it all the time; a person who tries to is refused
	}
	if r, ok := req.(*adminv1.ReportClusterRequest); ok && refusal == nil && !r.GetRetire() {
		return none // each cluster reports every few seconds
	}
	entry := calls.Call{
		User:     c.Name,
		Identity: c.identity,
		Action:   method[strings.LastIndexByte(method, '/')+1:],
		Subjects: g.subjects(req),
	}
	if len(entry.Subjects) == 0 {
		entry.Subjects = []string{g.Group}
	}
	what, reason := details(req)
	entry.Action += what
	if id, ok := identity.PeerID(ctx); ok {
		entry.Identity = id.String()
	}
	if p, ok := peer.FromContext(ctx); ok {
		entry.From = p.Addr.String()
	}
	switch {
	case g.Way == Tunnel: // it has no addresses
		entry.From = grouppath.Parent(g.Group)
	case g.Way == Socket && entry.From != "": // see setup.SocketUsers
		entry.From = "socket of " + entry.From
	case entry.From == "":
		entry.From = "socket"
	}
	if refusal != nil {
		entry.Result, entry.Message = calls.Denied, status.Convert(refusal).Message()
		if g.refused.ShouldLog(strings.Join(append(entry.Subjects, entry.Identity, entry.Action), " ")) {
			g.Log.Begin(entry)
		}
		return none
	}
	done := g.Log.Begin(entry)
	return func(resp any, err error) {
		switch warnings := warningsOf(resp); {
		case err == nil && len(warnings) > 0:
			done(calls.Done, warnings[0])
			entry.Action += " continued"
			entry.Result = calls.Done
			for _, more := range warnings[1:] {
				entry.Message = more
				g.Log.Begin(entry)
			}
		case err == nil:
			done(calls.Done, reason)
		case status.Code(err) == codes.PermissionDenied:
			done(calls.Denied, status.Convert(err).Message())
		default:
			done(calls.Failed, status.Convert(err).Message())
		}
		if applied, ok := resp.(*adminv1.ApplySettingsResponse); ok && err == nil {
			g.logKinds(entry, applied)
		}
	}
}

// details returns what a request wants beside its method, and why.
func details(req any) (what, reason string) {
	if r, ok := req.(interface{ GetVerb() string }); ok {
		what += " " + r.GetVerb()
	}
	if r, ok := req.(interface{ GetPast() string }); ok && r.GetPast() != "" {
		what += " past " + r.GetPast()
	}
	if r, ok := req.(interface{ GetUndo() bool }); ok && r.GetUndo() {
		what += " undo"
	}
	if r, ok := req.(interface{ GetRetire() bool }); ok && r.GetRetire() {
		what += " retire"
	}
	if r, ok := req.(interface{ GetReason() string }); ok {
		reason = r.GetReason()
	}
	if r, ok := req.(*adminv1.SetFreezeRequest); ok {
		if r.GetThaw() {
			what += " thaw"
		}
		if x := r.GetException(); x != nil {
			what += " exception"
			reason = x.GetReason()
		}
	}
	if r, ok := req.(*adminv1.OverrideRateRequest); ok {
		reason = r.GetOverride().GetReason()
		if r.GetOverride() == nil {
			what += " end"
		}
	}
	if r, ok := req.(interface{ GetDryRun() bool }); ok && r.GetDryRun() {
		what += " dry-run"
	}
	return what, reason
}

// subjects returns what a request names, and the refs of a rollout.
func (g *Guard) subjects(req any) (out []string) {
	if r, ok := req.(interface{ GetRef() string }); ok {
		out = append(out, r.GetRef())
	}
	if r, ok := req.(interface{ GetExactRef() string }); ok && r.GetExactRef() != "" {
		ref, _, _ := strings.Cut(r.GetExactRef(), "@")
		out = append(out, ref)
	}
	if r, ok := req.(interface{ GetRefs() []string }); ok {
		out = append(out, r.GetRefs()...)
	}
	if r, ok := req.(interface{ GetId() string }); ok {
		out = append(out, r.GetId())
		for _, it := range g.Tables.Rollout(r.GetId()).GetItems() {
			out = append(out, it.GetRepository()+":"+it.GetTag())
		}
	}
	if r, ok := req.(interface{ GetGroup() string }); ok {
		out = append(out, r.GetGroup())
	}
	if r, ok := req.(interface{ GetSite() string }); ok {
		out = append(out, r.GetSite())
	}
	if r, ok := req.(interface{ GetUser() string }); ok {
		out = append(out, r.GetUser())
	}
	switch r := req.(type) {
	case *adminv1.CreateTokenRequest:
		out = append(out, r.GetRegistryHosts()...)
		if t := r.GetReporter(); t != nil {
			out = append(out, "reporter/"+t.GetName())
		}
	case *adminv1.ReportClusterRequest:
		out = append(out, r.GetCluster())
	case *adminv1.SetFreezeRequest:
		out = append(out, r.GetException().GetRollout())
	case *adminv1.StartRolloutRequest:
		for _, ref := range r.GetRefs() {
			if r.GetTo() != "" || r.GetAs() != "" {
				ref, _, _ = strings.Cut(ref, "@")
				repository, tag, _ := strings.Cut(ref, ":")
				out = append(out, cmp.Or(r.GetTo(), repository)+":"+cmp.Or(r.GetAs(), tag))
			}
		}
	case *adminv1.TakeOverRequest:
		out = slices.Concat(out, []string{r.GetRule()}, r.GetSites(), r.GetRepositories())
	case *adminv1.ChangePullAccountRequest:
		out = slices.Concat(out, []string{r.GetName()}, r.GetGroups(), r.GetRepositories())
	case *adminv1.AcceptEpochRequest:
		out = append(out, r.GetEpoch())
	default:
		out = append(out, settingsIn(req)...)
	}
	if r, ok := req.(interface{ GetAll() bool }); ok && r.GetAll() {
		out = append(out, "**")
	}
	kept := out[:0]
	for _, s := range out {
		if s != "" {
			kept = append(kept, s)
		}
	}
	return kept
}
