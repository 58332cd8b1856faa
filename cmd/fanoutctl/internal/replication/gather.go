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
	// Only headquarters and the groups at either end of a rule are needed.
	headquarters := ""
	groups := []string{}
	for _, g := range s.fabric.groups {
		isEndOfRule := func(rule harborRule) bool { return rule.sendsToGroup(g) || rule.sendsFromGroup(g) }
		switch {
		case !isBelowHeadquarters(g):
			headquarters = g.Group
			groups = append(groups, g.Group)
		case slices.ContainsFunc(list, isEndOfRule):
			groups = append(groups, g.Group)
		}
	}

	if facts.groups, err = callForEach(ctx, groups, m.Fabric.Group); err != nil {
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

// readRepositories returns the repositories of Harbor, without those of proxy caches.
func (m Migration) readRepositories(ctx context.Context) ([]string, error) {
	projects, err := m.Harbor.Projects(ctx)
	if err != nil {
		return nil, err
	}

	names, err := m.Harbor.Repositories(ctx)
	isProxyCache := func(name string) bool {
		// Harbor.Projects omits proxy caches, so a project that it does not list is a proxy cache.
		project, _, _ := strings.Cut(name, "/")
		return !slices.ContainsFunc(projects, func(p harbor.Project) bool { return p.Name == project })
	}
	return slices.DeleteFunc(names, isProxyCache), err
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

// observe reads the refs that differ from the catalog at each site, and the runs of the rules since the given
// time. For a rule that selects images by label, it also reads the labels of the differing images. It can't do
// that for a rule that pulls, since those images are in another Harbor.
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

	var needLabels []image
	observed.runs = map[int64][]harbor.Execution{}
	for _, rule := range s.rules {
		if observed.runs[rule.policy.ID], err = m.readRuns(ctx, rule, since); err != nil {
			return observed, err
		}
		if rule.ByLabel() && !rule.policy.Pulls() {
			for _, d := range observed.differencesOf(rule) {
				needLabels = append(needLabels, rule.imageOf(d))
			}
		}
	}

	observed.labels, err = callForEach(ctx, needLabels, func(ctx context.Context, i image) (labels, error) {
		names, err := m.Harbor.Labels(ctx, i.repository, i.reference)
		if harbor.IsNotFound(err) {
			return labels{missing: true}, nil
		}
		return labels{names: names}, err
	})
	return observed, err
}

// readBacklog returns the refs for which a site's registry differs from the catalog. It marks the result as
// partial if the site counts more refs than it lists.
func (m Migration) readBacklog(ctx context.Context, site string) (result backlog, err error) {
	listed := uint64(0)
	err = m.Fabric.Pending(ctx, site, func(page *adminv1.PendingResponse) {
		listed += uint64(len(page.GetRefs()))
		result.partial = page.GetRefsTotal() > listed

		// Prefer the digest that the registry serves now to the one that the site has reported.
		served := m.readServedDigests(ctx, site, page.GetRefs())
		for _, pending := range page.GetRefs() {
			// In the site's report on the ref, Digest is the image that the registry has, and Want is the
			// image that it should have.
			siteReport := pending.GetAt()
			digest, wasLookedUp := served[pending.GetRef()]
			if !wasLookedUp {
				digest = siteReport.GetDigest()
			} else if digest == siteReport.GetWant() {
				// The registry has caught up since the site's report, so this is no difference.
				continue
			}

			result.differences = append(result.differences, view.ShadowDifference{
				Ref:    pending.GetRef(),
				Site:   site,
				Digest: digest,
				Want:   siteReport.GetWant(),
				Reason: siteReport.GetReason(),
			})
		}
	})
	return result, err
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
		if err != nil || run.Started.Before(since) {
			return runs, err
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
