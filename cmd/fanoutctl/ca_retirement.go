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

func newRetirement(authority *identity.Authority, leaked bool) retirement {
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

// affectedSites returns the sites that need a person. A site that is offline is judged by its last report.
func (r retirement) affectedSites(tree *adminv1.TreeResponse) (sites view.RotationSites) {
	for _, group := range tree.GetGroups() {
		if len(group.GetMembers()) == 0 { // it has not reported since headquarters' leader changed
			sites.Unknown = append(sites.Unknown, view.RotationSite{Group: group.GetGroup()})
		}
		for _, member := range group.GetMembers() {
			authorities := member.GetAuthorities()
			hasNewCertificate := slices.Contains(authorities.GetIssuers(), r.current)
			canRenew := member.GetCertificateRenews() && (hasNewCertificate || !r.leaked)
			isRevoked := member.GetTrouble().GetExactCause() == cause.Revoked
			if canRenew || isRevoked {
				continue
			}
			site := view.RotationSite{Site: member.GetSite(), Group: group.GetGroup()}
			switch {
			case authorities == nil:
				sites.Unknown = append(sites.Unknown, site)
			case !hasNewCertificate:
				sites.CutOff = append(sites.CutOff, site)
			}
			if authorities == nil || r.hasOld(authorities.GetTrusted()) {
				sites.TrustOld = append(sites.TrustOld, site)
			}
		}
	}
	return sites
}
