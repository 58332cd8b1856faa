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
	search := patternSearch{
		Planner:           pl,
		user:              user,
		namedRepositories: map[string]bool{},
		findNew:           sync.OnceValues(func() ([]string, []string) { return pl.findNewRepositories(ctx) }),
	}
	seenRefs := map[string]bool{}
	for _, text := range refs {
		name, _, _ := strings.Cut(text, "@")
		seenRefs[name] = true
		repository, _, _ := cutTag(name)
		search.namedRepositories[repository] = true
	}

	for _, text := range refs {
		repositoryPattern, tag, hasTag := cutTag(text)
		if !hasTag || !plan.IsPattern(repositoryPattern) {
			expanded = append(expanded, text)
			continue
		}

		found, patternWarnings, err := search.expand(ctx, repositoryPattern, tag)
		if err != nil {
			return nil, nil, err
		}
		warnings = append(warnings, patternWarnings...)
		for _, ref := range found {
			if !seenRefs[ref.String()] { // an earlier pattern may have found the same ref
				expanded = append(expanded, ref.String())
				seenRefs[ref.String()] = true
			}
		}
	}
	return expanded, warnings, nil
}

// cutTag splits a ref or a pattern at its last colon. Without a colon, both parts are empty.
func cutTag(text string) (repository, tag string, ok bool) {
	colon := strings.LastIndexByte(text, ':')
	if colon < 0 {
		return "", "", false
	}
	return text[:colon], text[colon+1:], true
}

// patternSearch holds what the patterns of one request share.
type patternSearch struct {
	*Planner
	user string
	// namedRepositories are the repositories that the request names explicitly.
	namedRepositories map[string]bool
	// findNew calls findNewRepositories at most once, since that lists the whole registry.
	findNew func() (added, unread []string)
}

// expand returns the sorted refs that one pattern adds to the request, and the warnings about that pattern.
func (s patternSearch) expand(
	ctx context.Context, repositoryPattern, tag string,
) (found []catalog.Ref, warnings []string, _ error) {
	if err := pattern.Repositories.Check(repositoryPattern); err != nil {
		return nil, nil, status.Error(codes.InvalidArgument, err.Error())
	}

	newRepositories, unread := s.findNew()
	found, withoutTag := s.matchPattern(repositoryPattern, tag, newRepositories)
	matchesAnyRepository := len(found)+len(withoutTag) > 0

	isNamed := func(ref catalog.Ref) bool { return s.namedRepositories[ref.Repository] }
	found = slices.DeleteFunc(found, isNamed)
	withoutTag = slices.DeleteFunc(withoutTag, isNamed)
	allAreNamed := matchesAnyRepository && len(found)+len(withoutTag) == 0

	// Where the catalog lacks the tag, a registry may have a push that is not published yet.
	pushed, whyIncomplete := s.findPushedRefs(ctx, withoutTag, s.user)
	found = append(found, pushed...)
	withoutTag = slices.DeleteFunc(withoutTag, func(ref catalog.Ref) bool { return slices.Contains(pushed, ref) })

	text := repositoryPattern + ":" + tag
	caveats := describeCaveats(text, whyIncomplete, unread)
	if len(found) == 0 && !allAreNamed {
		return nil, nil, status.Errorf(codes.NotFound, "%s matches no image: %s, and none has the tag %s; %s", text,
			phrase.Count(len(withoutTag), "repository matches", "repositories match"), tag,
			strings.Join(append(caveats, "'fanoutctl images' lists the tags"), "; "))
	}

	if len(withoutTag) > 0 {
		warnings = append(warnings, fmt.Sprintf("%s leaves out %s, without a tag %s", text, listRepositories(withoutTag), tag))
	}
	slices.SortFunc(found, catalog.Ref.Compare)
	return found, append(warnings, caveats...), nil
}

// describeCaveats explains why the search for the pattern text may have missed images. whyIncomplete comes from
// findPushedRefs, and unread from findNewRepositories.
func describeCaveats(text, whyIncomplete string, unread []string) (caveats []string) {
	if whyIncomplete != "" {
		caveats = append(caveats, "a push for "+text+" may be missing: "+whyIncomplete)
	}
	for _, reason := range unread {
		caveats = append(caveats, text+" may leave out new repositories, unless you name them: "+reason)
	}
	return caveats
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

// askAll calls hasPush for each member and each ref, and returns the refs for which any call returned true.
// whyIncomplete describes the first member that could not be asked about all refs, and is empty if there is none.
//
// Only the time is limited. A limit on the number of refs would leave services out of a large release. Each
// member has its own goroutines, so a member that hangs does not keep the others from being asked.
func askAll(
	ctx context.Context, members []string, refs []catalog.Ref, hasPush pushQuestion,
) (found []catalog.Ref, whyIncomplete string) {
	ctx, cancel := context.WithTimeout(ctx, patternTimeout)
	defer cancel()

	answers := make([][]pushAnswer, len(members)) // by member, and then by ref
	var asking sync.WaitGroup
	for m, site := range members {
		asking.Go(func() { answers[m] = askMember(ctx, site, refs, hasPush) })
	}
	asking.Wait()

	for i, ref := range refs {
		saysYes := func(ofMember []pushAnswer) bool { return ofMember[i].err == nil && ofMember[i].hasPush }
		if slices.ContainsFunc(answers, saysYes) {
			found = append(found, ref)
		}
	}
	for m, site := range members {
		if why := describeFailures(ctx, site, answers[m]); why != "" {
			return found, why
		}
	}
	return found, ""
}

// pushQuestion asks a member whether its registry has a new push of a ref.
type pushQuestion func(ctx context.Context, site string, ref catalog.Ref) (bool, error)

// pushAnswer is the result of a pushQuestion.
type pushAnswer struct {
	hasPush bool
	err     error
}

// askMember asks one member about each ref, and returns the answers in the order of refs.
func askMember(ctx context.Context, site string, refs []catalog.Ref, hasPush pushQuestion) []pushAnswer {
	answers := make([]pushAnswer, len(refs))
	var g errgroup.Group
	g.SetLimit(parallelLookups)
	for i, ref := range refs {
		g.Go(func() error {
			if err := ctx.Err(); err != nil {
				answers[i].err = err
				return nil
			}
			answers[i].hasPush, answers[i].err = hasPush(ctx, site, ref)
			return nil
		})
	}
	_ = g.Wait() // each answer has its own error
	return answers
}

// describeFailures explains why some answers of a member are errors. It returns "" if none is.
func describeFailures(ctx context.Context, site string, answers []pushAnswer) string {
	var errs []error
	for _, a := range answers {
		if a.err != nil {
			errs = append(errs, a.err)
		}
	}
	if len(errs) == 0 {
		return ""
	}

	if checked := len(answers) - len(errs); checked > 0 && ctx.Err() != nil {
		return fmt.Sprintf("%s could check only %d of %d repositories in time; name the new images, or use a narrower pattern",
			site, checked, len(answers))
	}
	return site + " can't be asked: " + wording.Of(errs[0])
}

// listRepositories returns the repositories of some refs as a text, which names at most maxNamed of them.
func listRepositories(refs []catalog.Ref) string {
	var names []string
	for _, ref := range refs {
		names = append(names, ref.Repository)
	}
	return phrase.List(names, maxNamed)
}
