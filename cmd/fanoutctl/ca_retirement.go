package main

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/keyid"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// retirement describes the effect of "ca rotate --finish", after which the fabric no longer trusts its old
// certificate authorities (CAs). Its methods find the sites that this affects. CAs are identified by their
// short IDs from package keyid.
type retirement struct {
	// currentCA is the CA that issues certificates now.
	currentCA uint32
	// oldCAs lists the earlier CAs, which are still trusted.
	oldCAs []uint32
	// leaked is set by --leaked. Certificates of the old CAs can then no longer be renewed.
	leaked bool
}

func newRetirement(authority *identity.Authority, leaked bool) retirement {
	current := keyid.Short(authority.Key())
	trusted := keyid.Subjects(identity.Trusted(authority.Certificates()))
	old := slices.DeleteFunc(trusted, func(id uint32) bool { return id == current })
	return retirement{currentCA: current, oldCAs: old, leaked: leaked}
}

// containsOldCA reports whether ids contains one of the old CAs.
func (r retirement) containsOldCA(ids []uint32) bool {
	return slices.ContainsFunc(ids, func(id uint32) bool { return slices.Contains(r.oldCAs, id) })
}

// mayBeSameFabric reports whether the fabric in tree may use these CAs. That is so in two cases:
//
//   - A site trusts the current CA or an old one.
//   - Sites have certificates, but no site has reported its CAs, as with older agents.
//
// Otherwise the tree belongs to an unrelated fabric.
func (r retirement) mayBeSameFabric(tree *adminv1.TreeResponse) bool {
	var hasCertificates, hasReports bool
	for _, g := range tree.GetGroups() {
		for _, m := range g.GetMembers() {
			trusted := m.GetAuthorities().GetTrusted()
			if r.containsOldCA(trusted) || slices.Contains(trusted, r.currentCA) {
				return true
			}
			hasCertificates = hasCertificates || m.GetCertificateExpires() != nil
			hasReports = hasReports || m.GetAuthorities() != nil
		}
	}
	return hasCertificates && !hasReports
}

// affectedSites returns the sites for which a person must act, because they can't renew their own certificate.
// It leaves out revoked sites. The result has three lists, and a site in TrustOld can be in another one, too:
//
//   - CutOff: it has no certificate of the current CA, so it could no longer connect.
//   - Unknown: it has not reported its CAs, so it may be cut off.
//   - TrustOld: it would, or might, continue to trust an old CA.
//
// For a site that is offline, affectedSites uses the last report.
func (r retirement) affectedSites(tree *adminv1.TreeResponse) (sites view.RotationSites) {
	for _, group := range tree.GetGroups() {
		// A group without members has not reported since the leader of headquarters changed, so the whole
		// group counts as unknown.
		if len(group.GetMembers()) == 0 {
			sites.Unknown = append(sites.Unknown, view.RotationSite{Group: group.GetGroup()})
		}

		for _, member := range group.GetMembers() {
			authorities := member.GetAuthorities()
			hasNewCertificate := slices.Contains(authorities.GetIssuers(), r.currentCA)
			renewalAllowed := hasNewCertificate || !r.leaked
			canRenew := member.GetCertificateRenews() && renewalAllowed
			// Trouble is the condition that the site reports about itself.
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
			if authorities == nil || r.containsOldCA(authorities.GetTrusted()) {
				sites.TrustOld = append(sites.TrustOld, site)
			}
		}
	}
	return sites
}
