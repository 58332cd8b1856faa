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
	// Try the whole name as each kind, and then as "KIND/NAME". Both can match, since the names of groups and
	// refs may contain slashes.
	candidates := []subject{{kindGroup, name}, {kindSite, name}, {kindRef, name}}
	if kind, rest, hasSlash := strings.Cut(name, "/"); hasSlash {
		candidates = append(candidates, subject{kind, rest})
	}

	var found []subject
	for _, x := range candidates {
		if x.exists(o, health) {
			found = append(found, x)
		}
	}
	if len(found) == 0 {
		return subject{}, unknownSubjectError(ctx, o, health, name)
	}
	if len(found) > 1 {
		return subject{}, ambiguousSubjectError(name, found)
	}

	// A ref can be written in several ways, so return the catalog's spelling.
	match := found[0]
	if match.kind == kindRef {
		ref, _ := o.FindRef(match.name)
		match.name = ref.String()
	}
	return match, nil
}

// exists reports whether the subject is known here. It returns false for an invalid kind.
func (x subject) exists(o *overview.Overview, health tree.HealthView) bool {
	switch x.kind {
	case kindGroup:
		return slices.Contains(overview.GroupNames(health), x.name)
	case kindSite:
		return overview.FindSite(health, x.name) != nil
	case kindRef:
		_, isKnown := o.FindRef(x.name)
		return isKnown
	}
	return false
}

// unknownSubjectError returns the error for a name that matches nothing. It suggests similar names, but only
// refs that the caller may view.
func unknownSubjectError(ctx context.Context, o *overview.Overview, health tree.HealthView, name string) error {
	// If the user has named the kind, look for similar names of that kind. With a tag, the name is a ref whose
	// project happens to be called like a kind.
	kind, rest, hasSlash := strings.Cut(name, "/")
	isPlainName := hasSlash && !strings.ContainsAny(rest, ":@")
	switch {
	case isPlainName && kind == kindSite:
		return o.UnknownSite(health, rest, "describe site")
	case isPlainName && kind == kindGroup:
		return o.UnknownGroup(health, rest)
	case hasSlash && kind == kindRef:
		name = rest
	}

	callerRegion := guard.RegionOf(ctx)
	refs := slices.DeleteFunc(o.RefsLike(name), func(ref string) bool {
		return !callerRegion.SubscribesTo(pasted.Parse(ref).FullRepository())
	})

	const allGroups = ""
	names := slices.Concat(overview.GroupNames(health), overview.SiteNames(health, allGroups), refs)
	message := overview.UnknownName("group, site or ref", name, names, "'fanoutctl tree' and 'fanoutctl images' list them")
	return status.Error(codes.NotFound, message+o.WhyIncomplete())
}

// ambiguousSubjectError returns the error for a name that matches several subjects.
func ambiguousSubjectError(name string, matches []subject) error {
	var spellings []string
	for _, x := range matches {
		spellings = append(spellings, x.String())
	}
	return status.Errorf(codes.InvalidArgument, "%q has several meanings; write one of: %s", name,
		strings.Join(spellings, ", "))
}

// checkAccess returns an error unless the subject is in the caller's region, which is the part of the tree that
// the caller may view, or the caller may view everything.
func (x subject) checkAccess(ctx context.Context, health tree.HealthView) error {
	callerRegion := guard.RegionOf(ctx)
	isInRegion := false
	switch x.kind {
	case kindGroup:
		isInRegion = callerRegion.Has(x.name)
	case kindSite:
		isInRegion = callerRegion.Has(overview.FindSite(health, x.name).GetGroup())
	case kindRef:
		isInRegion = callerRegion.SubscribesTo(pasted.Parse(x.name).FullRepository())
	}

	if isInRegion {
		return nil
	}
	viewEverything := access.Action{Verb: access.View}
	return guard.Allow(ctx, viewEverything)
}
