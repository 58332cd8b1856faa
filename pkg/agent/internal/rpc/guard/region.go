package guard

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/region"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// RegionOf returns the groups that the caller of a call may view. It returns nil if the caller may view all
// groups that this agent knows.
func RegionOf(ctx context.Context) *region.Region {
	c, _ := From(ctx)
	return c.region()
}

// region returns the groups that the caller may view, or nil if there is no limit. It reads the roles each
// time, because they may change during a watch.
func (c Caller) region() *region.Region {
	g := c.guard
	if g == nil || g.Catalog == nil {
		return nil // A region can't be built without the catalog, which lists the groups.
	}
	if c.isTrusted || c.isAgent() {
		return nil // These callers need no role here.
	}

	// A role for a group also covers the groups below it, so a role for this agent's group covers all.
	patterns, viewsAll := access.Views(g.Tables.Access(), c.Person)
	if viewsAll || catalog.MatchPatterns(patterns, nil /* exclude */, g.Group) {
		return nil
	}

	mayView := func(group string) bool { return g.matchesGroupOrAncestor(patterns, group) }
	return region.New(g.Catalog(), mayView)
}

// matchesGroupOrAncestor reports whether a pattern matches a group or one of its ancestors. It considers only
// the groups below this agent's.
func (g *Guard) matchesGroupOrAncestor(patterns []string, group string) bool {
	for grouppath.Below(group, g.Group) {
		if catalog.MatchPatterns(patterns, nil /* exclude */, group) {
			return true
		}
		group = grouppath.Parent(group)
	}
	return false
}

// isAnsweredByRegion reports whether a request has no field for a group, and is answered for the caller's
// region instead, that is, for the groups that the caller may view.
func isAnsweredByRegion(req any) bool {
	switch r := req.(type) {
	case *adminv1.BoardRequest, *adminv1.DescribeRequest, *adminv1.ImagesRequest, *adminv1.RolloutsRequest, *adminv1.TopRequest:
		return true
	case *adminv1.EventsRequest:
		// Of names the group, site or ref whose events are wanted. Here asks only for this agent's own events.
		return r.GetOf() != "" && !r.GetHere()
	}
	return false
}

// limitAnswer returns the part of an answer that the caller may view, or nil if there is no such part. It
// limits only the answers of methods with the verb View.
func (c Caller) limitAnswer(rules access.Method, answer any) any {
	message, isMessage := answer.(proto.Message)
	if !isMessage || rules.Verb != access.View {
		return answer
	}
	if r := c.region(); r != nil {
		return r.Limit(message)
	}
	return answer
}

// limitError redacts the groups and sites of other regions in an error. It changes only NotFound and
// InvalidArgument errors, whose texts may suggest similar names.
func (c Caller) limitError(err error) error {
	code := status.Code(err)
	if code != codes.NotFound && code != codes.InvalidArgument {
		return err
	}
	if r := c.region(); r != nil {
		return status.Error(code, r.Redact(status.Convert(err).Message()))
	}
	return err
}
