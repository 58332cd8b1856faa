package promotion

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

const (
	// patternTimeout limits each search in the registries of headquarters for pushes that the catalog does not
	// have.
	patternTimeout = 2 * time.Second
	// maxNamed is the largest number of repositories that a warning names.
	maxNamed = 10
)

// expandPatterns replaces each pattern in refs, such as "shop/*:1.4", by the refs that match it. These are the
// refs that headquarters serves, and the refs that were pushed there and are not published yet. A warning
// names the repositories that match but lack the tag, and a pattern that matches no image is an error.
//
// If refs names a repository explicitly, the patterns do not apply to it. So "shop/*:1.4 shop/db:1.3" takes
// only the tag 1.3 of shop/db.
func (pl *Planner) expandPatterns(
	ctx context.Context, refs []string, user string,
) (expanded, warnings []string, err error) {
	seenRefs := map[string]bool{}
	namedRepositories := map[string]bool{}
	for _, text := range refs {
		name, _, _ := strings.Cut(text, "@")
		seenRefs[name] = true
		repository := ""
		if colon := strings.LastIndexByte(name, ':'); colon >= 0 {
			repository = name[:colon]
		}
		namedRepositories[repository] = true
	}
	isInNamedRepository := func(ref catalog.Ref) bool { return namedRepositories[ref.Repository] }

	// The registry is listed only if there is a pattern, and only once for all patterns.
	findNew := sync.OnceValues(func() ([]string, []string) { return pl.findNewRepositories(ctx) })

	for _, text := range refs {
		colon := strings.LastIndexByte(text, ':')
		if colon < 0 || !plan.IsPattern(text[:colon]) {
			expanded = append(expanded, text)
			continue
		}
		repositoryPattern := text[:colon]
		tag := text[colon+1:]
		if err := pattern.Repositories.Check(repositoryPattern); err != nil {
			return nil, nil, status.Error(codes.InvalidArgument, err.Error())
		}

		newRepositories, unread := findNew()
		found, withoutTag := pl.matchPattern(repositoryPattern, tag, newRepositories)
		matchCount := len(found) + len(withoutTag)
		found = slices.DeleteFunc(found, isInNamedRepository)
		withoutTag = slices.DeleteFunc(withoutTag, isInNamedRepository)

		// Where the catalog lacks the tag, a registry may have a push that is not published yet.
		pushed, whyIncomplete := pl.findPushedRefs(ctx, withoutTag, user)
		found = append(found, pushed...)
		withoutTag = slices.DeleteFunc(withoutTag, func(ref catalog.Ref) bool { return slices.Contains(pushed, ref) })

		var caveats []string
		if whyIncomplete != "" {
			caveats = append(caveats, "a push for "+text+" may be missing: "+whyIncomplete)
		}
		for _, reason := range unread {
			caveats = append(caveats, text+" may leave out new repositories, unless you name them: "+reason)
		}

		// It is an error if the pattern finds no image, unless all its repositories are named explicitly.
		// matchCount still includes the named repositories, and the two lists do not.
		allAreNamed := matchCount > 0 && len(withoutTag) == 0
		if len(found) == 0 && !allAreNamed {
			return nil, nil, status.Errorf(codes.NotFound, "%s matches no image: %s, and none has the tag %s; %s", text,
				phrase.Count(len(withoutTag), "repository matches", "repositories match"), tag,
				strings.Join(append(caveats, "'fanoutctl images' lists the tags"), "; "))
		}

		slices.SortFunc(found, catalog.Ref.Compare)
		for _, ref := range found {
			if !seenRefs[ref.String()] { // an earlier pattern may have found the same ref
				expanded = append(expanded, ref.String())
				seenRefs[ref.String()] = true
			}
		}

		if len(withoutTag) > 0 {
			warnings = append(warnings,
				fmt.Sprintf("%s leaves out %s, without a tag %s", text, listRepositories(withoutTag), tag))
		}
		warnings = append(warnings, caveats...)
	}
	return expanded, warnings, nil
}

// matchPattern returns a ref with the given tag for each repository that matches a pattern. found has the refs
// that headquarters serves according to the catalog, and withoutTag has the others. newRepositories are
// further candidates, which the catalog does not have.
func (pl *Planner) matchPattern(pattern, tag string, newRepositories []string) (found, withoutTag []catalog.Ref) {
	snap := pl.Node.Catalog()
	for repository := range snap.Repositories(pattern) {
		ref := catalog.Ref{Repository: repository, Tag: tag}
		if rec, _ := snap.Get(ref); catalog.ShownBy(rec, pl.Config.Group) != "" {
			found = append(found, ref)
		} else {
			withoutTag = append(withoutTag, ref)
		}
	}

	for _, repository := range newRepositories {
		ref := catalog.Ref{Repository: repository, Tag: tag}
		matches := catalog.MatchPatterns([]string{pattern}, nil /* exclude */, repository)
		if matches && desired.IsPublishable(snap.Settings().GetPublish(), ref) {
			withoutTag = append(withoutTag, ref)
		}
	}

	slices.SortFunc(withoutTag, catalog.Ref.Compare)
	return found, withoutTag
}

// findNewRepositories returns the repositories that this site's registry has and the catalog lacks, because
// notifications are late or missing. unread describes the registries of headquarters that can't be read, and
// so may have further new repositories.
func (pl *Planner) findNewRepositories(ctx context.Context) (added, unread []string) {
	ctx, cancel := context.WithTimeout(ctx, patternTimeout)
	defer cancel()

	known := map[string]bool{}
	for repository := range pl.Node.Catalog().Repositories(pattern.Everything) {
		known[repository] = true
	}

	isListComplete := pl.Registry != nil
	if pl.Registry != nil {
		for name, err := range pl.Registry.Repositories(ctx) {
			if err != nil {
				isListComplete = false
				break
			}
			if repository, ok := pl.Names.CatalogName(name); ok && !known[repository] {
				added = append(added, repository)
				known[repository] = true
			}
		}
	}

	// This site's registry does not count as unread if it has just been listed.
	others := slices.DeleteFunc(slices.Clone(pl.Overview.UnreadRegistries()), func(r *treev1.UnreadRegistry) bool {
		return isListComplete && r.GetSite() == pl.Config.Site
	})
	return added, overview.DescribeUnread(others)
}

// findPushedRefs returns the refs for which a registry of headquarters has a new push. whyIncomplete explains
// why refs may be missing from the result. It is empty if all registries have answered.
func (pl *Planner) findPushedRefs(
	ctx context.Context, refs []catalog.Ref, user string,
) (found []catalog.Ref, whyIncomplete string) {
	// Several members can share a registry. The first member stands for all of them.
	membersByFirst := map[string][]string{}
	for _, sites := range pl.Desired.Registries() {
		membersByFirst[sites[0]] = sites
	}

	hasPush := func(ctx context.Context, first string, ref catalog.Ref) (bool, error) {
		result := pl.lookUpAtAny(ctx, membersByFirst[first], ref, user)
		return result.answer.GetFound() != FoundNothing, result.err
	}
	return askAll(ctx, slices.Sorted(maps.Keys(membersByFirst)), refs, hasPush)
}

// askAll calls serves for each member and each ref, and returns the refs for which any call returned true.
// whyIncomplete describes the first member that could not be asked about all refs, and is empty if there is none.
//
// Only the time is limited. A limit on the number of refs would leave services out of a large release. Each
// member has its own goroutines, so a member that hangs does not keep the others from being asked.
func askAll(
	ctx context.Context, members []string, refs []catalog.Ref,
	serves func(context.Context, string, catalog.Ref) (bool, error),
) (found []catalog.Ref, whyIncomplete string) {
	ctx, cancel := context.WithTimeout(ctx, patternTimeout)
	defer cancel()

	type answer struct {
		serves bool
		err    error
	}
	answers := make([][]answer, len(members)) // by member, and then by ref
	var asking sync.WaitGroup
	for m, site := range members {
		answers[m] = make([]answer, len(refs))
		asking.Go(func() {
			var g errgroup.Group
			g.SetLimit(parallelLookups)
			for i, ref := range refs {
				g.Go(func() error {
					a := &answers[m][i]
					a.err = ctx.Err()
					if a.err == nil {
						a.serves, a.err = serves(ctx, site, ref)
					}
					return nil
				})
			}
			_ = g.Wait() // each answer has its own error
		})
	}
	asking.Wait()

	for i, ref := range refs {
		servesRef := func(ofMember []answer) bool { return ofMember[i].err == nil && ofMember[i].serves }
		if slices.ContainsFunc(answers, servesRef) {
			found = append(found, ref)
		}
	}

	for m, site := range members {
		failed := slices.DeleteFunc(answers[m], func(a answer) bool { return a.err == nil })
		switch {
		case len(failed) == 0:
			// The member has answered for all refs.
		case len(failed) < len(refs) && ctx.Err() != nil:
			return found, fmt.Sprintf("%s could check only %d of %d repositories in time; name the new images, or use a narrower pattern",
				site, len(refs)-len(failed), len(refs))
		default:
			return found, site + " can't be asked: " + wording.Of(failed[0].err)
		}
	}
	return found, ""
}

// listRepositories returns the repositories of some refs as a text, which names at most maxNamed of them.
func listRepositories(refs []catalog.Ref) string {
	var names []string
	for _, ref := range refs {
		names = append(names, ref.Repository)
	}
	return phrase.List(names, maxNamed)
}
