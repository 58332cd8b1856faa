package agent

import (
	"cmp"
	"context"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// newGuard returns the guard that authorizes incoming gRPC calls. entryPoint is where the calls arrive: at the
// fabric address, at the socket, through a tunnel, or with a login.
func (a *Agent) newGuard(entryPoint guard.EntryPoint) *guard.Guard {
	return &guard.Guard{
		Group:        a.Config.Group,
		Env:          a.env,
		EntryPoint:   entryPoint,
		TLS:          a.Identity != nil,
		Tables:       guardTables{a},
		Log:          a.Calls,
		ResolveNames: a.resolveNames,
		Ready:        a.member.CheckRoles,
		Headquarters: a.member,
		Catalog:      a.Node.Catalog,
	}
}

// resolveNames replaces the names of images that a person wrote in a request with the names that the catalog
// uses. The first agent that receives the request resolves the names. Of the agents that get a forwarded
// request, only the leader (IsRoot) resolves them again, because the leader has more information.
func (a *Agent) resolveNames(ctx context.Context, req any) error {
	if peers.Forwarded(ctx) && !a.Node.IsRoot() {
		return nil
	}

	// If a digest decides which tag the request changes, the catalog must be up to date.
	var syncErr error
	if a.Config.Headquarters() && overview.ChangesByDigest(req) {
		syncErr = a.overview.Router.Sync(ctx)
	}

	// At headquarters, a request may refer to a push that is not published yet.
	var isPushed func(catalog.Ref) bool
	if a.Config.Headquarters() {
		isPushed = func(ref catalog.Ref) bool { return a.admin.IsPushed(ctx, ref) }
	}

	// The names are resolved even if the sync has failed, because the check of roles needs them in any case.
	resolveErr := a.overview.ResolveNamesWithPushes(req, isPushed)
	return cmp.Or(syncErr, resolveErr)
}

// guardTables implements guard.Tables. It looks up the data on which the guard's decisions depend.
type guardTables struct{ agent *Agent }

// Access implements guard.Tables.
func (t guardTables) Access() *catalogv1.Access { return t.agent.Node.Catalog().Access() }

// Rollout implements guard.Tables.
func (t guardTables) Rollout(id string) *catalogv1.Rollout { return t.agent.Node.Catalog().Rollout(id) }

// GroupOf implements guard.Tables.
func (t guardTables) GroupOf(site string) string { return t.agent.Node.SiteHealth(site).GetGroup() }
