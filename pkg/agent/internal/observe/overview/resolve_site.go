package overview

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// This file chooses the site that a question is about.

// resolveWhySite handles a request that names a group in place of a site. It replaces the group with its first
// site at which the ref is not delivered, or with its first site if all have the ref. Only the leader has the
// reports for this choice, so other members leave the request unchanged.
func (n nameResolver) resolveWhySite(req *adminv1.WhyRequest) error {
	if req.GetSite() == "" || FindSite(n.view(), req.GetSite()) != nil {
		return nil
	}

	ref, isInCatalog := n.overview.FindRef(req.GetRef())
	group, err := n.resolveGroup(req.GetSite())
	if err != nil {
		return err
	}
	if !slices.Contains(GroupNames(n.view()), group) || !n.overview.Node.IsRoot() {
		return nil
	}

	if isInCatalog {
		n.chooseUndeliveredSite(req, group, ref)
	} else {
		// No site has the ref yet. The handler of the request asks the registries of headquarters for it, or
		// explains what is wrong with it.
		n.chooseSiteWithRegistry(req, group)
	}
	return nil
}

// chooseSiteWithRegistry sets req.Site to the first site of a group that has a registry, or to its last site if all
// are witnesses.
func (n nameResolver) chooseSiteWithRegistry(req *adminv1.WhyRequest, group string) {
	for _, h := range n.view().Sites {
		if h.GetGroup() != group {
			continue
		}
		req.Site = h.GetSite()
		if !isWitness(h) {
			return
		}
	}
}

// chooseUndeliveredSite sets req.Site to the first site of a group at which a ref is not delivered, or to its first
// site if all have the ref.
func (n nameResolver) chooseUndeliveredSite(req *adminv1.WhyRequest, group string, ref catalog.Ref) {
	rec, _ := n.snap.Get(ref)
	view := n.overview.Node.Health(ref)
	for _, s := range n.overview.siteRefs(view, ref, rec, nil /* siteAnswers */) {
		if s.GetGroup() != group {
			continue
		}
		if states.Of(s) != states.Delivered {
			req.Site = s.GetSite()
			return
		}

		// This site has the ref. Choose it only if req.Site still names the group, so that the first site is
		// the default.
		hasChosenSite := FindSite(n.view(), req.GetSite()) != nil
		if !hasChosenSite {
			req.Site = s.GetSite()
		}
	}
}

// resolveExamineSite handles a request that names a group in place of a site. It changes the request so that
// all members of the group are examined.
func (n nameResolver) resolveExamineSite(req *adminv1.ExamineRequest) error {
	if req.GetSite() == "" || FindSite(n.view(), req.GetSite()) != nil {
		return nil
	}

	group, err := n.resolveGroup(req.GetSite())
	if err != nil {
		return err
	}
	if sites := SiteNames(n.view(), group); len(sites) > 0 {
		req.Site = sites[0]
		req.Members = true
	}
	return nil
}
