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
	// leaked is set by --leaked, which says that an old key was stolen. Certificates of the old CAs can then no
	// longer be renewed.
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

// mayBeSameFabric reports whether the fabric in tree may use these CAs. It guards against judging the
// retirement by the sites of an unrelated fabric.
func (r retirement) mayBeSameFabric(tree *adminv1.TreeResponse) bool {
	var anyHasCertificate, anyReportsCAs bool
	for _, group := range tree.GetGroups() {
		for _, member := range group.GetMembers() {
			trusted := member.GetAuthorities().GetTrusted()
			if r.containsOldCA(trusted) || slices.Contains(trusted, r.currentCA) {
				return true
			}
			if member.GetCertificateExpires() != nil {
				anyHasCertificate = true
			}
			if reportsCAs(member) {
				anyReportsCAs = true
			}
		}
	}

	if anyReportsCAs {
		return false // The sites trust only other CAs.
	}
	// Older agents do not report their CAs, so their certificates may come from these.
	return anyHasCertificate
}

// affectedSites returns the sites for which a person must act, because they can't renew their own certificate.
// It leaves out revoked sites. For a site that is offline, it uses the last report. The result has three lists:
//
//   - Unknown: the site has not reported its CAs, so it may be cut off.
//   - CutOff: it has no certificate of the current CA, so it could no longer connect.
//   - TrustOld: it would, or might, continue to trust an old CA. It can be in another list, too.
func (r retirement) affectedSites(tree *adminv1.TreeResponse) (sites view.RotationSites) {
	for _, group := range tree.GetGroups() {
		// A group without members has not reported since the leader of headquarters changed, so the whole
		// group counts as unknown.
		if len(group.GetMembers()) == 0 {
			sites.Unknown = append(sites.Unknown, view.RotationSite{Group: group.GetGroup()})
		}

		for _, member := range group.GetMembers() {
			isRevoked := member.GetTrouble().GetExactCause() == cause.Revoked
			if isRevoked || r.canRenew(member) {
				continue
			}

			site := view.RotationSite{Site: member.GetSite(), Group: group.GetGroup()}
			if !reportsCAs(member) {
				sites.Unknown = append(sites.Unknown, site)
				sites.TrustOld = append(sites.TrustOld, site)
				continue
			}
			if !r.hasCurrentCertificate(member) {
				sites.CutOff = append(sites.CutOff, site)
			}
			if r.containsOldCA(member.GetAuthorities().GetTrusted()) {
				sites.TrustOld = append(sites.TrustOld, site)
			}
		}
	}
	return sites
}

// canRenew reports whether member can renew its certificate by itself after the retirement.
func (r retirement) canRenew(member *adminv1.TreeMember) bool {
	if r.leaked && !r.hasCurrentCertificate(member) {
		return false // A certificate of a leaked CA is not renewed.
	}
	return member.GetCertificateRenews()
}

// hasCurrentCertificate reports whether member is known to have a certificate of the current CA.
func (r retirement) hasCurrentCertificate(member *adminv1.TreeMember) bool {
	return slices.Contains(member.GetAuthorities().GetIssuers(), r.currentCA)
}

// reportsCAs reports whether member has said which CAs it trusts, and which have issued its certificate.
func reportsCAs(member *adminv1.TreeMember) bool { return member.GetAuthorities() != nil }
