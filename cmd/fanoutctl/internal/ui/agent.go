package ui

import (
	"cmp"
	"context"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// noTimeout lets a stream from the agent be silent for any length of time.
const noTimeout = 0

// Agent implements web.Fabric and web.Changes with calls to an agent. Those interfaces describe the methods.
//
// In a request, the field Group or Of names the subject. Where the page has left it empty, the methods set it to
// Region.
type Agent struct {
	Client *client.Client
	// Group is the agent's group.
	Group string
	// Region is the top group on the page. If it is empty, that is the agent's group.
	Region string
}

func (a Agent) Tree(ctx context.Context, req *adminv1.TreeRequest, send func(*adminv1.TreeResponse) error) error {
	req.Group = cmp.Or(req.GetGroup(), a.Region)
	return client.ReceiveEach(ctx, noTimeout, a.Client.Tree, req, send)
}

func (a Agent) Where(ctx context.Context, req *adminv1.WhereRequest, send func(*adminv1.WhereResponse) error) error {
	req.Group = a.Region
	return client.ReceiveEach(ctx, noTimeout, a.Client.Where, req, send)
}

func (a Agent) Pending(
	ctx context.Context, req *adminv1.PendingRequest, send func(*adminv1.PendingResponse) error,
) error {
	return client.ReceiveEach(ctx, noTimeout, a.Client.Pending, req, send)
}

func (a Agent) Rollouts(
	ctx context.Context, req *adminv1.RolloutsRequest, send func(*adminv1.RolloutsResponse) error,
) error {
	return client.ReceiveEach(ctx, noTimeout, a.Client.Rollouts, req, send)
}

func (a Agent) Images(ctx context.Context, req *adminv1.ImagesRequest, send func(*adminv1.ImagesResponse) error) error {
	return client.ReceiveEach(ctx, client.ResponseTimeout, a.Client.Images, req, send)
}

func (a Agent) Events(ctx context.Context, req *adminv1.EventsRequest, send func(*adminv1.EventsResponse) error) error {
	req.Of = cmp.Or(req.GetOf(), a.Region)
	return client.ReceiveEach(ctx, noTimeout, a.Client.Events, req, send)
}

func (a Agent) Why(ctx context.Context, req *adminv1.WhyRequest) (*adminv1.WhyResponse, error) {
	return client.Call(ctx, a.Client.Why, req)
}

func (a Agent) Links(ctx context.Context, req *adminv1.LinksRequest) (*adminv1.LinksResponse, error) {
	req.Group = cmp.Or(req.GetGroup(), a.Region)
	return client.Call(ctx, a.Client.Links, req)
}

func (a Agent) Board(ctx context.Context, req *adminv1.BoardRequest) (*adminv1.BoardResponse, error) {
	return client.Call(ctx, a.Client.Board, req)
}

func (a Agent) Conflicts(ctx context.Context) (*adminv1.ConflictsResponse, error) {
	return client.Call(ctx, a.Client.Conflicts, &adminv1.ConflictsRequest{})
}

func (a Agent) Deletions(ctx context.Context) (*adminv1.DeletionsResponse, error) {
	return client.Call(ctx, a.Client.Deletions, &adminv1.DeletionsRequest{})
}

func (a Agent) Version(ctx context.Context) (*adminv1.VersionResponse, error) {
	return client.Call(ctx, a.Client.Version, &adminv1.VersionRequest{})
}

func (a Agent) Make(ctx context.Context, c web.Change) error {
	return a.Client.Invoke(ctx, c.Method, c.Request, c.Response)
}

// Allowed returns the changes that the user's roles allow. It reads the roles from the agent and evaluates
// them locally, as "fanoutctl access can" does. Once a call to the agent has failed, it drops all remaining
// changes. It modifies the slice changes.
func (a Agent) Allowed(ctx context.Context, changes []web.Change) []web.Change {
	allowed := changes[:0]
	roles, err := client.Call(ctx, a.Client.Access, &adminv1.AccessRequest{})
	if err != nil {
		return allowed
	}

	// The right to steer a rollout, such as to pause or approve it, depends on that rollout. So keep the
	// rollout that was read last, and ask the agent again only for a change with another rollout ID.
	var rollout *catalogv1.Rollout
	for _, change := range changes {
		if id := steeredRolloutID(change); id != "" && id != rollout.GetId() {
			found, err := a.readRollout(ctx, id)
			if err != nil {
				return allowed
			}
			if found != nil {
				rollout = found
			}
		}
		if isAllowed(roles, a.Group, rollout, change) {
			allowed = append(allowed, change)
		}
	}
	return allowed
}

// steeredRolloutID returns the ID of the rollout that a change steers, or "" for any other change.
func steeredRolloutID(change web.Change) string {
	if req, ok := change.Request.(*adminv1.SteerRolloutRequest); ok {
		return req.GetId()
	}
	return ""
}

// readRollout returns the rollout with the given ID, or nil if the agent sends none.
func (a Agent) readRollout(ctx context.Context, id string) (*catalogv1.Rollout, error) {
	var rollout *catalogv1.Rollout
	store := func(resp *adminv1.RolloutsResponse) error {
		if list := resp.GetRollouts(); len(list) > 0 {
			rollout = list[0]
		}
		return nil
	}
	err := client.ReceiveEach(ctx, client.ResponseTimeout, a.Client.Rollouts, &adminv1.RolloutsRequest{Id: id}, store)
	return rollout, err
}

// isAllowed reports whether the caller's roles allow a change at an agent of the given group. If the change
// steers a rollout, rollout must be that rollout.
func isAllowed(roles *adminv1.AccessResponse, group string, rollout *catalogv1.Rollout, change web.Change) bool {
	// Only headquarters starts rollouts, whatever the roles are.
	_, startsRollout := change.Request.(*adminv1.StartRolloutRequest)
	if startsRollout && grouppath.Parent(group) != "" {
		return false
	}

	table := roles.GetAccess()
	caller := callerOf(roles)
	if err := access.Check(table, caller, actionOf(change, group, rollout)); err != nil {
		return false
	}
	if change.Verb == catalog.SteerApprove {
		// An approval also depends on who has started the rollout.
		return access.MayApprove(table, caller, rollout.GetActor()) == nil
	}
	return true
}

// callerOf returns the user whose roles the agent has sent. Only the agent knows the teams of a user who logs
// in with OpenID Connect, so such a user is assumed to be in all teams.
func callerOf(roles *adminv1.AccessResponse) access.Person {
	caller := access.Person{Name: roles.GetCaller()}
	if strings.HasPrefix(caller.Name, access.OIDC) {
		for _, b := range roles.GetAccess().GetBindings() {
			caller.Teams = append(caller.Teams, b.GetTeams()...)
		}
	}
	return caller
}

// actionOf returns what a change does, and which group and repositories it affects.
func actionOf(change web.Change, agentGroup string, rollout *catalogv1.Rollout) access.Action {
	action := access.Action{Verb: access.Methods[change.Method].VerbFor(change.Request), Group: agentGroup}
	var refs []string
	switch req := change.Request.(type) {
	case *adminv1.SteerRolloutRequest:
		for _, item := range rollout.GetItems() {
			refs = append(refs, item.GetRepository())
		}
	case interface{ GetRef() string }:
		refs = []string{req.GetRef()}
	case interface{ GetRefs() []string }:
		refs = req.GetRefs()
	case interface{ GetGroup() string }:
		action.Group = cmp.Or(req.GetGroup(), agentGroup)
	}

	for _, ref := range refs {
		repository, _, _ := strings.Cut(ref, ":")
		action.Repositories = append(action.Repositories, repository)
	}
	return action
}

// Episodes returns the data for the history page.
func (a Agent) Episodes(ctx context.Context, req *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	req.Of = cmp.Or(req.GetOf(), a.Region)
	return client.Call(ctx, a.Client.Episodes, req)
}
