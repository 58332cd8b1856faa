package main

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/keyid"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// causeRevoked is the cause of a site whose certificate is refused already.
const causeRevoked = "certificate-revoked"

// retirement is the end of the trust in the authorities before the current one. It decides what that means for a site.
type retirement struct {
	current uint32 // as package keyid names authorities
	old     []uint32
	leaked  bool // certificates of the old ones can't be renewed
}

func retirementOf(authority *identity.Authority, leaked bool) retirement {
	current := keyid.Short(authority.Key())
	trusted := keyid.Subjects(identity.Trusted(authority.Certificates()))
	return retirement{current: current, old: slices.DeleteFunc(trusted, func(id uint32) bool { return id == current }), leaked: leaked}
}

func (r retirement) hasOld(ids []uint32) bool {
	return slices.ContainsFunc(ids, func(id uint32) bool { return slices.Contains(r.old, id) })
}

// concerns reports whether a fabric may use these authorities. One with certificates and only older agents may.
func (r retirement) concerns(tree *adminv1.TreeResponse) bool {
	var hasCertificates, reports bool
	for _, g := range tree.GetGroups() {
		for _, m := range g.GetMembers() {
			trusted := m.GetAuthorities().GetTrusted()
			if r.hasOld(trusted) || slices.Contains(trusted, r.current) {
				return true
			}
			hasCertificates = hasCertificates || m.GetCertificateExpires() != nil
			reports = reports || m.GetAuthorities() != nil
		}
	}
	return hasCertificates && !reports
}

// sitesOf returns the sites that need a person. A site that is offline is judged by its last report.
func (r retirement) sitesOf(tree *adminv1.TreeResponse) (out view.RotationSites) {
	for _, g := range tree.GetGroups() {
		if len(g.GetMembers()) == 0 { // it has not reported since the root changed
			out.Unknown = append(out.Unknown, view.RotationSite{Group: g.GetGroup()})
		}
		for _, m := range g.GetMembers() {
			keys := m.GetAuthorities()
			hasNew := slices.Contains(keys.GetIssuers(), r.current)
			followsByItself := m.GetCertificateRenews() && (hasNew || !r.leaked)
			if followsByItself || m.GetTrouble().GetExactCause() == causeRevoked {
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
