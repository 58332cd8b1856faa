package replication

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// This file reads the facts that an operation needs, and changes nothing. There are three sets of them:
//
//   - readState reads the rules and the fabric, for every operation.
//   - readDeliveryFacts reads what is needed to compare a rule with fanout, for a report or a cutover.
//   - observe reads what has really arrived at the sites, only for a report.

const (
	// parallelCalls is the number of requests that are sent at the same time.
	parallelCalls = 16
	// maxLookupRefs is the maximum number of refs that one call of Fabric.ServedDigests looks up in a site's
	// registry.
	maxLookupRefs = 1000
)

// readState reads Harbor's rules, and the fabric's tree, images and takeovers.
func (m Migration) readState(ctx context.Context) (*state, error) {
	policies, err := m.Harbor.Policies(ctx)
	if err != nil {
		return nil, err
	}

	tree, err := m.Fabric.Tree(ctx)
	if err != nil {
		return nil, err
	}
	images, err := m.Fabric.Images(ctx)
	if err != nil {
		return nil, err
	}
	access, err := m.Fabric.Access(ctx)
	if err != nil {
		return nil, err
	}

	return newState(m.Harbor.URL(), policies, fabricOf(tree), images, access), nil
}

// readDeliveryFacts reads the settings and other facts that determine what headquarters would deliver in place
// of the listed rules.
func (m Migration) readDeliveryFacts(ctx context.Context, s *state, list []harborRule) (facts deliveryFacts, err error) {
	headquarters, needed := s.groupsToDescribe(list)
	if facts.groups, err = callForEach(ctx, needed, m.Fabric.Group); err != nil {
		return facts, err
	}
	facts.publish = facts.groups[headquarters].GetSettings().GetPublish()

	inHarbor, err := m.readRepositories(ctx)
	if err != nil {
		return facts, err
	}
	facts.unpublished = map[int64][]string{}
	for _, rule := range list {
		unpublished := s.unpublishedRepositories(rule, inHarbor)
		facts.unpublished[rule.policy.ID], err = m.firstWithTags(ctx, unpublished)
		if err != nil {
			return facts, err
		}
	}
	return facts, nil
}

// groupsToDescribe returns the paths of the groups whose settings matter for the listed rules: headquarters, and
// the groups at either end of a rule. It also returns the path of headquarters by itself.
func (s *state) groupsToDescribe(list []harborRule) (headquarters string, needed []string) {
	for _, g := range s.fabric.groups {
		isHeadquarters := !isBelowHeadquarters(g)
		if isHeadquarters {
			headquarters = g.Group
		}

		endsAtGroup := func(rule harborRule) bool { return rule.sendsToGroup(g) || rule.sendsFromGroup(g) }
		if isHeadquarters || slices.ContainsFunc(list, endsAtGroup) {
			needed = append(needed, g.Group)
		}
	}
	return headquarters, needed
}

// readRepositories returns the repositories of Harbor, without those of proxy caches.
func (m Migration) readRepositories(ctx context.Context) ([]string, error) {
	projects, err := m.Harbor.Projects(ctx)
	if err != nil {
		return nil, err
	}

	names, err := m.Harbor.Repositories(ctx)
	if err != nil {
		return nil, err
	}

	isProxyCache := func(name string) bool {
		// Harbor.Projects omits proxy caches, so a project that it does not list is a proxy cache.
		project, _, _ := strings.Cut(name, "/")
		return !slices.ContainsFunc(projects, func(p harbor.Project) bool { return p.Name == project })
	}
	return slices.DeleteFunc(names, isProxyCache), nil
}

// firstWithTags returns the first maxNamed repositories that have tags, which is as many as a message to the
// user lists. The check is needed because Harbor also lists repositories whose tags have all been deleted.
func (m Migration) firstWithTags(ctx context.Context, repositories []string) (found []string, err error) {
	for _, name := range repositories {
		tagged, err := m.Harbor.HasTags(ctx, name)
		if err != nil {
			return nil, err
		}
		if tagged {
			found = append(found, name)
			if len(found) == maxNamed {
				break
			}
		}
	}
	return found, nil
}

// observe reads the refs that differ from the catalog at each site, the runs of the rules since the given time,
// and the labels of the differing images.
func (m Migration) observe(ctx context.Context, s *state, since time.Time) (observed observation, err error) {
	var sites []string
	for _, site := range s.fabric.shadowMembers() {
		sites = append(sites, site.Site)
	}
	for _, rule := range s.rules {
		sites = append(sites, rule.destinationSites...)
	}
	if observed.backlogs, err = callForEach(ctx, sites, m.readBacklog); err != nil {
		return observed, err
	}

	observed.runs = map[int64][]harbor.Execution{}
	for _, rule := range s.rules {
		if observed.runs[rule.policy.ID], err = m.readRuns(ctx, rule, since); err != nil {
			return observed, err
		}
	}

	observed.labels, err = callForEach(ctx, observed.imagesThatNeedLabels(s.rules), m.readLabels)
	return observed, err
}

// imagesThatNeedLabels returns the differing images of the rules that select images by label. It skips a rule that
// pulls, since its images and their labels are in another Harbor.
func (o observation) imagesThatNeedLabels(list []harborRule) (images []image) {
	for _, rule := range list {
		if !rule.ByLabel() || rule.policy.Pulls() {
			continue
		}
		for _, d := range o.differencesOf(rule) {
			images = append(images, rule.imageOf(d))
		}
	}
	return images
}

// readLabels returns the labels of an image in Harbor. A missing image is not an error.
func (m Migration) readLabels(ctx context.Context, img image) (labels, error) {
	names, err := m.Harbor.Labels(ctx, img.repository, img.reference)
	if harbor.IsNotFound(err) {
		return labels{missing: true}, nil
	}
	return labels{names: names}, err
}

// readBacklog returns the refs for which a site's registry differs from the catalog. It marks the result as
// partial if the site counts more refs than it lists.
func (m Migration) readBacklog(ctx context.Context, site string) (result backlog, err error) {
	var listed, total uint64
	err = m.Fabric.Pending(ctx, site, func(page *adminv1.PendingResponse) {
		listed += uint64(len(page.GetRefs()))
		total = page.GetRefsTotal()
		result.differences = append(result.differences, m.readDifferences(ctx, site, page.GetRefs())...)
	})
	result.partial = total > listed
	return result, err
}

// readDifferences returns a difference for each ref that a site has reported as pending, unless its registry has
// caught up since.
func (m Migration) readDifferences(
	ctx context.Context, site string, pending []*adminv1.PendingAtSite,
) (differences []view.ShadowDifference) {
	served := m.readServedDigests(ctx, site, pending)
	for _, entry := range pending {
		siteReport := entry.GetAt()
		d := view.ShadowDifference{
			Ref:    entry.GetRef(),
			Site:   site,
			Digest: siteReport.GetDigest(), // the image that the registry has
			Want:   siteReport.GetWant(),   // the image that it should have
			Reason: siteReport.GetReason(),
		}

		// Prefer the digest that the registry serves now to the one that the site has reported.
		if digest, ok := served[d.Ref]; ok {
			if digest == d.Want {
				continue
			}
			d.Digest = digest
		}
		differences = append(differences, d)
	}
	return differences
}

// readServedDigests returns the digests that a site's registry serves now for the pending refs, by ref. The
// site's own report lags behind, because the site is not notified when a run of a rule ends. The result omits
// refs that were not looked up.
func (m Migration) readServedDigests(
	ctx context.Context, site string, pending []*adminv1.PendingAtSite,
) map[string]string {
	var refs []string
	for _, entry := range pending[:min(len(pending), maxLookupRefs)] {
		// Look up a ref whose reported digest is wrong or empty. An empty digest does not prove that the tag is
		// missing: a site with very many pending refs does not report their digests.
		siteReport := entry.GetAt()
		if siteReport.GetDigest() != siteReport.GetWant() || siteReport.GetDigest() == "" {
			refs = append(refs, entry.GetRef())
		}
	}

	if len(refs) == 0 {
		return nil
	}

	// If the site can't be asked, the caller uses the site's report instead.
	served, _ := m.Fabric.ServedDigests(ctx, site, refs)
	return served
}

// readRuns returns the runs of a rule that have started since the given time, newest first.
func (m Migration) readRuns(ctx context.Context, rule harborRule, since time.Time) (runs []harbor.Execution, err error) {
	for run, err := range m.Harbor.Executions(ctx, rule.policy.ID) {
		if err != nil {
			return runs, err
		}
		if run.Started.Before(since) {
			break
		}
		runs = append(runs, run)
	}
	return runs, nil
}

// imageOf returns the image in the rule's source registry to which a difference refers. It names the image by
// the digest that the site should have, or else by the digest that it has, or else by the tag.
func (r harborRule) imageOf(d view.ShadowDifference) image {
	ref, _ := catalog.ParseRef(d.Ref) // a rule selects only valid refs
	return image{r.Source(ref.Repository), cmp.Or(d.Want, d.Digest, ref.Tag)}
}

// callForEach calls get once for each distinct key, with at most parallelCalls calls at a time, and returns the
// results by key. The first error cancels the context of the other calls, and is returned.
func callForEach[K comparable, V any](ctx context.Context, keys []K, get func(context.Context, K) (V, error)) (
	map[K]V, error,
) {
	var mu sync.Mutex
	values := map[K]V{}
	started := map[K]bool{}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelCalls)

	for _, key := range keys {
		if started[key] {
			continue
		}
		started[key] = true

		g.Go(func() error {
			value, err := get(ctx, key)
			mu.Lock()
			defer mu.Unlock()
			values[key] = value
			return err
		})
	}
	return values, g.Wait()
}
