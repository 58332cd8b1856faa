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

const (
	// parallelCalls is the number of requests that are sent at the same time.
	parallelCalls = 16
	// maxReceiptRefs is the number of refs that one request for receipts may have.
	maxReceiptRefs = 1000
)

// read returns the rules of Harbor and what the fabric has taken over.
func (m Migration) read(ctx context.Context) (*state, error) {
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

// readSupply returns what headquarters would deliver in place of some rules.
func (m Migration) readSupply(ctx context.Context, s *state, list []harborRule) (sup supply, err error) {
	hq := ""
	groups := []string{}
	for _, g := range s.fabric.groups {
		switch {
		case !isBelow(g):
			hq = g.Group
			groups = append(groups, g.Group)
		case slices.ContainsFunc(list, func(x harborRule) bool { return x.reaches(g) || x.leaves(g) }):
			groups = append(groups, g.Group)
		}
	}
	if sup.groups, err = collect(ctx, groups, m.Fabric.Group); err != nil {
		return sup, err
	}
	sup.publish = sup.groups[hq].GetSettings().GetPublish()
	here, err := m.readRepositories(ctx)
	if err != nil {
		return sup, err
	}
	sup.unpublished = map[int64][]string{}
	for _, x := range list {
		if sup.unpublished[x.policy.ID], err = m.firstTagged(ctx, s.unknownOf(x, here)); err != nil {
			return sup, err
		}
	}
	return sup, nil
}

// readRepositories returns the repositories of Harbor, without those of proxy caches.
func (m Migration) readRepositories(ctx context.Context) ([]string, error) {
	projects, err := m.Harbor.Projects(ctx)
	if err != nil {
		return nil, err
	}
	names, err := m.Harbor.Repositories(ctx)
	return slices.DeleteFunc(names, func(name string) bool {
		project, _, _ := strings.Cut(name, "/")
		return !slices.ContainsFunc(projects, func(p harbor.Project) bool { return p.Name == project })
	}), err
}

// firstTagged returns as many repositories with tags as a note names. Harbor also lists emptied repositories.
func (m Migration) firstTagged(ctx context.Context, repositories []string) (found []string, err error) {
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

// observe returns what the sites lack, and the runs of the rules since a time.
func (m Migration) observe(ctx context.Context, s *state, since time.Time) (o observation, err error) {
	var sites []string
	for _, site := range s.fabric.watching() {
		sites = append(sites, site.Site)
	}
	for _, x := range s.rules {
		sites = append(sites, x.sites...)
	}
	if o.backlogs, err = collect(ctx, sites, m.readBacklog); err != nil {
		return o, err
	}
	var labeled []image
	o.runs = map[int64][]harbor.Execution{}
	for _, x := range s.rules {
		if o.runs[x.policy.ID], err = m.readRuns(ctx, x, since); err != nil {
			return o, err
		}
		if x.ByLabel() && !x.policy.Pulls() {
			for _, d := range o.selected(x) {
				labeled = append(labeled, x.imageOf(d))
			}
		}
	}
	o.labels, err = collect(ctx, labeled, func(ctx context.Context, i image) (labels, error) {
		names, err := m.Harbor.Labels(ctx, i.repository, i.reference)
		if harbor.IsNotFound(err) {
			return labels{missing: true}, nil
		}
		return labels{names: names}, err
	})
	return o, err
}

// readBacklog returns what a site does not show as the catalog says.
func (m Migration) readBacklog(ctx context.Context, site string) (b backlog, err error) {
	listed := uint64(0)
	err = m.Fabric.Pending(ctx, site, func(page *adminv1.PendingResponse) {
		listed += uint64(len(page.GetRefs()))
		b.partial = page.GetRefsTotal() > listed
		served := m.lookNow(ctx, site, page.GetRefs())
		for _, x := range page.GetRefs() {
			at := x.GetAt()
			digest, asked := served[x.GetRef()]
			if !asked {
				digest = at.GetDigest()
			} else if digest == at.GetWant() {
				continue
			}
			b.differences = append(b.differences, view.ShadowDifference{
				Ref:    x.GetRef(),
				Site:   site,
				Digest: digest,
				Want:   at.GetWant(),
				Reason: at.GetReason(),
			})
		}
	})
	return b, err
}

// lookNow returns what the registry of a site shows now. The site's own report is late, because nothing tells
// it when a run of a rule has ended.
func (m Migration) lookNow(ctx context.Context, site string, pending []*adminv1.PendingAtSite) map[string]string {
	var refs []string
	for _, x := range pending[:min(len(pending), maxReceiptRefs)] {
		// A site with very many pending refs does not report their digests.
		if at := x.GetAt(); at.GetDigest() != at.GetWant() || at.GetDigest() == "" {
			refs = append(refs, x.GetRef())
		}
	}
	if len(refs) == 0 {
		return nil
	}
	served, _ := m.Fabric.ServedDigests(ctx, site, refs) // if the site can't be asked, its report counts
	return served
}

// readRuns returns the runs of a rule since a time, newest first.
func (m Migration) readRuns(ctx context.Context, x harborRule, since time.Time) (runs []harbor.Execution, err error) {
	for e, err := range m.Harbor.Executions(ctx, x.policy.ID) {
		if err != nil || e.Started.Before(since) {
			return runs, err
		}
		runs = append(runs, e)
	}
	return runs, nil
}

// imageOf returns the image of a difference in the registry from which the rule sends.
func (x harborRule) imageOf(d view.ShadowDifference) image {
	ref, _ := catalog.ParseRef(d.Ref) // a rule selects only valid refs
	return image{x.Source(ref.Repository), cmp.Or(d.Want, d.Digest, ref.Tag)}
}

// collect calls get once for each distinct key, several at a time. It stops at the first error.
func collect[K comparable, V any](ctx context.Context, keys []K, get func(context.Context, K) (V, error)) (
	map[K]V, error,
) {
	var mu sync.Mutex
	values := map[K]V{}
	asked := map[K]bool{}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelCalls)
	for _, key := range keys {
		if asked[key] {
			continue
		}
		asked[key] = true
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
