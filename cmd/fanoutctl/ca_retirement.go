package main

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/keyid"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// retirement describes what "ca rotate --finish" will do: the fabric stops trusting the old authorities. Its methods
// find the sites that this affects. Authorities are named by their short IDs from package keyid.
type retirement struct {
	current uint32
	old     []uint32
	leaked  bool // certificates of the old authorities can't be renewed
}

func retirementOf(authority *identity.Authority, leaked bool) retirement {
	current := keyid.Short(authority.Key())
	trusted := keyid.Subjects(identity.Trusted(authority.Certificates()))
	old := slices.DeleteFunc(trusted, func(id uint32) bool { return id == current })
	return retirement{current: current, old: old, leaked: leaked}
}

func (r retirement) hasOld(ids []uint32) bool {
	return slices.ContainsFunc(ids, func(id uint32) bool { return slices.Contains(r.old, id) })
}

// mayAffect reports whether a fabric may use these authorities. Older agents don't report theirs. So the answer is also
// true if sites have certificates, but none of them has reported its authorities.
func (r retirement) mayAffect(tree *adminv1.TreeResponse) bool {
	var hasCertificates, hasReports bool
	for _, g := range tree.GetGroups() {
		for _, m := range g.GetMembers() {
			trusted := m.GetAuthorities().GetTrusted()
			if r.hasOld(trusted) || slices.Contains(trusted, r.current) {
				return true
			}
			hasCertificates = hasCertificates || m.GetCertificateExpires() != nil
			hasReports = hasReports || m.GetAuthorities() != nil
		}
	}
	return hasCertificates && !hasReports
}

// sitesOf returns the sites that need a person. A site that is offline is judged by its last report.
func (r retirement) sitesOf(tree *adminv1.TreeResponse) (out view.RotationSites) {
	for _, g := range tree.GetGroups() {
		if len(g.GetMembers()) == 0 { // it has not reported since headquarters' leader changed
			out.Unknown = append(out.Unknown, view.RotationSite{Group: g.GetGroup()})
		}
		for _, m := range g.GetMembers() {
			keys := m.GetAuthorities()
			hasNew := slices.Contains(keys.GetIssuers(), r.current)
			canRenew := m.GetCertificateRenews() && (hasNew || !r.leaked)
			isRevoked := m.GetTrouble().GetExactCause() == cause.Revoked
			if canRenew || isRevoked {
				continue
			}
			site := view.RotationSite{Site: m.GetSite(), Group: g.GetGroup()}
			switch {
			case keys == nil:
				out.Unknown = append(out.Unknown, site)
			case !hasNew:
				out.CutOff = append(out.CutOff, site)
			}
			if keys == nil || r.hasOld(keys.GetTrusted()) {
				out.TrustOld = append(out.TrustOld, site)
			}
		}
	}
	return out
}
