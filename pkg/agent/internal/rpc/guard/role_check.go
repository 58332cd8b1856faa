package guard

import (
	"cmp"
	"context"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
)

// This file decides whether a person's roles allow a request. actionOf turns the request into an access.Action: a
// verb, a group and some repositories. newRoleCheck then compares that action with the roles.

// admit resolves the names in a person's request, and then checks the person's roles. The requests of agents
// already use the names of the catalog, and need no resolving.
func (g *Guard) admit(ctx context.Context, rules access.Method, caller Caller, req any) error {
	// A name that begins with "site " is that of an agent whose call another agent has forwarded.
	isFromAgent := g.EntryPoint == Tunnel || caller.isAgent() || strings.HasPrefix(caller.Name, "site ")
	if g.ResolveNames == nil || req == nil || isFromAgent {
		return g.checkRole(rules, caller, req)
	}

	// A missing role takes precedence over a name that can't be resolved.
	resolveErr := g.ResolveNames(ctx, req)
	if err := g.checkRole(rules, caller, req); err != nil {
		return err
	}
	return resolveErr
}

// checkRole returns an error if the caller is a person without the role that a request requires. req is nil if
// the request is not known yet.
func (g *Guard) checkRole(rules access.Method, caller Caller, req any) error {
	return g.newRoleCheck(rules, caller, req)()
}

// newRoleCheck returns a function that checks a request against the caller's roles. The function reads the
// roles each time it runs, so a stream can use it to notice that a role was removed.
func (g *Guard) newRoleCheck(rules access.Method, caller Caller, req any) func() error {
	allow := func() error { return nil }
	if caller.isAgent() || caller.isTrusted || rules.Anybody {
		return allow
	}

	// A method without a verb is only for agents, and for the user of the agent's own machine.
	if rules.Verb == "" {
		if caller.Name == access.Local {
			return allow
		}
		return func() error {
			return status.Errorf(codes.PermissionDenied, "%s is a user, and only agents may call this", caller.Name)
		}
	}

	req = g.withDefaultGroup(req)
	action := g.actionOf(rules.VerbFor(req), req)
	return func() error { return g.checkAction(caller, req, action) }
}

// checkRolesAreKnown returns an error while the access table is out of date, because an empty table would allow
// everything. The user of the agent's own machine needs no role.
func (g *Guard) checkRolesAreKnown(caller Caller) error {
	if g.Ready == nil || caller.Name == access.Local {
		return nil
	}
	return g.Ready()
}

// checkAction returns an error unless a person's current roles allow the action that req asks for.
func (g *Guard) checkAction(caller Caller, req any, action access.Action) error {
	if err := g.checkRolesAreKnown(caller); err != nil {
		return err
	}

	// The answer will be limited to the caller's region, the groups that the caller may view. So one such group
	// is enough.
	if isAnsweredByRegion(req) {
		if hasGroup := caller.region().Top() != ""; hasGroup {
			return nil
		}
	}

	table := g.Tables.Access()
	if isFilteredByHandler(req) {
		if groups, _ := access.Views(table, caller.Person); len(groups) > 0 {
			return nil
		}
	}
	return permissionDenied(access.Check(table, caller.Person, action))
}

// withDefaultGroup returns the request against which roles are checked. Usually that is req itself.
//
// Two kinds of requests may leave out a group on which the required role depends. For these it returns a stand-in
// that has only the group, which defaults to this agent's.
func (g *Guard) withDefaultGroup(req any) any {
	switch r := req.(type) {
	case *adminv1.AddMemberRequest:
		// The verb of AddMember depends on the group.
		return &adminv1.AddMemberRequest{Group: cmp.Or(r.GetGroup(), g.Group)}
	case *adminv1.AllowDeletionsRequest:
		// The stand-in names no repositories, so it requires a role for the whole group. Only a request at
		// headquarters that names no group is checked as it is.
		isBelowHeadquarters := grouppath.Parent(g.Group) != ""
		if r.GetGroup() != "" || isBelowHeadquarters {
			return &adminv1.AllowDeletionsRequest{Group: cmp.Or(r.GetGroup(), g.Group)}
		}
	}
	return req
}

// isFilteredByHandler reports whether the handler of a request leaves out the groups that the person may not view.
// A role for any group is then enough.
func isFilteredByHandler(req any) bool {
	switch req.(type) {
	case *adminv1.TokensRequest, *adminv1.EpisodesRequest:
		return true
	}
	return false
}

// requiredGroup returns the group in which the caller needs a role for a request. It returns "" for this agent's
// group.
//
// A change of images or users affects all groups. So it requires a role for this agent's group, whichever
// group or site the request names.
func (g *Guard) requiredGroup(verb access.Verb, req any) string {
	if verb == access.Publish || verb == access.Approve {
		return ""
	}

	switch r := req.(type) {
	case *adminv1.RevokeRequest:
		if r.GetUser() != "" {
			return ""
		}
	case *adminv1.AddMemberRequest: // the site may belong to another group now
		return r.GetGroup()
	case *adminv1.RemoveMemberRequest, *adminv1.LeadRequest:
		// These requests need a role for this agent's group, whichever site they name.
		return ""
	}

	if r, ok := req.(interface{ GetGroup() string }); ok && r.GetGroup() != "" {
		return strings.TrimRight(r.GetGroup(), "/")
	}
	if r, ok := req.(interface{ GetSite() string }); ok && r.GetSite() != "" {
		return g.Tables.GroupOf(r.GetSite())
	}
	return ""
}

// actionOf returns the action that a request asks for: the verb, the group, and the repositories that the
// request names.
func (g *Guard) actionOf(verb access.Verb, req any) access.Action {
	action := access.Action{Verb: verb, Group: cmp.Or(g.requiredGroup(verb, req), g.Group)}
	if r, ok := req.(*adminv1.PublishRequest); ok && len(r.GetImageIds()) > 0 {
		action.AnyRepository = true // only the handler can find the repositories of the image IDs
		return action
	}
	if r, ok := req.(interface{ GetAll() bool }); ok && r.GetAll() {
		return action // An action without repositories covers all of them.
	}

	action.Repositories = g.namedRepositories(req)
	return action
}

// namedRepositories returns the repositories that a request names, directly or through refs or a rollout.
func (g *Guard) namedRepositories(req any) (repositories []string) {
	if r, ok := req.(interface{ GetRef() string }); ok && r.GetRef() != "" {
		repositories = append(repositories, repositoryOf(r.GetRef()))
	}
	if r, ok := req.(interface{ GetExactRef() string }); ok && r.GetExactRef() != "" {
		repositories = append(repositories, repositoryOf(r.GetExactRef()))
	}
	// Look is a ref that a PublishRequest only asks about, without publishing it.
	if r, ok := req.(interface{ GetLook() string }); ok && r.GetLook() != "" {
		repositories = append(repositories, repositoryOf(r.GetLook()))
	}
	if r, ok := req.(interface{ GetRefs() []string }); ok {
		for _, ref := range r.GetRefs() {
			repositories = append(repositories, repositoryOf(ref))
		}
	}
	if r, ok := req.(interface{ GetRepositories() []string }); ok {
		repositories = append(repositories, r.GetRepositories()...)
	}
	// The ID is that of a rollout, whose items are the refs that it moves.
	if r, ok := req.(interface{ GetId() string }); ok {
		for _, item := range g.Tables.Rollout(r.GetId()).GetItems() {
			repositories = append(repositories, item.GetRepository())
		}
	}
	return repositories
}

// repositoryOf returns the repository of a ref as people write it, with a tag, a digest or neither.
func repositoryOf(ref string) string {
	ref, _, _ = strings.Cut(ref, "@")
	repository, _, _ := strings.Cut(ref, ":")
	return repository
}
