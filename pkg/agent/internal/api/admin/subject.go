package admin

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/tree"
)

// These are the kinds of subjects. A user can write one as a prefix of a name, as in "site/NAME".
const (
	kindGroup = "group"
	kindSite  = "site"
	kindRef   = "ref"
)

// subject is the group, site or ref that a user asks about with "fanoutctl describe" or "fanoutctl events".
type subject struct {
	kind string // kindGroup, kindSite or kindRef
	name string
}

// String returns the subject in the unambiguous form "KIND/NAME".
func (x subject) String() string { return x.kind + "/" + x.name }

// findSubject returns the subject that a name refers to. The name may have the form "KIND/NAME". If it matches
// nothing, the error suggests similar names. If it matches several subjects, the error lists the unambiguous
// form of each.
func findSubject(ctx context.Context, o *overview.Overview, health tree.HealthView, name string) (subject, error) {
	exists := map[string]func(string) bool{
		kindGroup: func(n string) bool { return slices.Contains(overview.GroupNames(health), n) },
		kindSite:  func(n string) bool { return overview.FindSite(health, n) != nil },
		kindRef: func(n string) bool {
			_, ok := o.FindRef(n)
			return ok
		},
	}

	// Try the whole name as each kind, and then as "KIND/NAME". Both can match, since the names of groups and
	// refs may contain slashes.
	var found []subject
	for _, kind := range []string{kindGroup, kindSite, kindRef} {
		if exists[kind](name) {
			found = append(found, subject{kind, name})
		}
	}
	kind, rest, hasSlash := strings.Cut(name, "/")
	if hasSlash && exists[kind] != nil && exists[kind](rest) {
		found = append(found, subject{kind, rest})
	}

	switch len(found) {
	case 1:
		if found[0].kind == kindRef {
			ref, _ := o.FindRef(found[0].name)
			found[0].name = ref.String()
		}
		return found[0], nil
	case 0:
		// Suggest only refs that the caller may view.
		callerRegion := guard.RegionOf(ctx)
		refs := slices.DeleteFunc(o.RefsLike(name), func(ref string) bool {
			return !callerRegion.SubscribesTo(pasted.Parse(ref).FullRepository())
		})
		const allGroups = ""
		names := slices.Concat(overview.GroupNames(health), overview.SiteNames(health, allGroups), refs)
		return subject{}, status.Error(codes.NotFound, overview.UnknownName("group, site or ref", name, names,
			"'fanoutctl tree' and 'fanoutctl images' list them")+o.WhyIncomplete())
	}

	var spellings []string
	for _, x := range found {
		spellings = append(spellings, x.String())
	}
	return subject{}, status.Errorf(codes.InvalidArgument, "%q has several meanings; write one of: %s", name,
		strings.Join(spellings, ", "))
}

// checkAccess returns an error unless the subject is in the region that the caller may view, or the caller may
// view everything.
func (x subject) checkAccess(ctx context.Context, health tree.HealthView) error {
	callerRegion := guard.RegionOf(ctx)
	isInRegion := callerRegion.Has(x.name)
	switch x.kind {
	case kindSite:
		isInRegion = callerRegion.Has(overview.FindSite(health, x.name).GetGroup())
	case kindRef:
		isInRegion = callerRegion.SubscribesTo(pasted.Parse(x.name).FullRepository())
	}

	if isInRegion {
		return nil
	}
	return guard.Allow(ctx, access.Action{Verb: access.View}) // fails unless the caller may view everything
}
