package admin

import (
	"context"
	"fmt"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
)

// This file builds the warnings for a person who revokes certificates or removes a member. The warnings list
// the access that the user or the site still has afterwards.

// revocationWarnings returns warnings about the access that a user or a site keeps after its certificates are
// revoked.
func (s *AccessHandlers) revocationWarnings(ctx context.Context, id identity.ID) []string {
	if id.User != "" {
		return s.userWarnings(ctx, access.NameOf(id.Group, id.User))
	}

	// This agent is the leader of headquarters. If it has these keys, another member may have them, too.
	hasKeys := s.Config.Authority.Dir != "" || s.Config.Trust.Key != ""
	isAtHeadquarters := id.Group == s.Config.Group
	if isAtHeadquarters && hasKeys {
		return []string{fmt.Sprintf("%s is a site of headquarters, so its disk may have the CA and the signing key; "+
			"if somebody else can read that disk, replace both (docs/operate/security.md#when-a-key-is-stolen)", id.Site)}
	}
	return nil
}

// undoWarnings returns a warning if the revocation of id, which was just undone, can come back. before is the
// catalog before the undo.
//
// That is possible if the revocation is older than the last restore of headquarters. A restored headquarters
// adopts every revocation from the access tables that groups still have from before the restore. A revoked site
// may still have such a table, since it could not get a newer one.
func undoWarnings(before *catalog.Snapshot, id identity.ID) []string {
	restoredAt := before.Recovery().GetFinishedAt()
	if restoredAt == nil {
		return nil
	}

	predatesRestore := func(r *catalogv1.Revocation) bool {
		return r.GetId() == id.String() && r.GetAt().AsTime().Before(restoredAt.AsTime())
	}
	if !slices.ContainsFunc(before.Access().GetRevocations(), predatesRestore) {
		return nil
	}

	return []string{"this revocation is older than the restore of headquarters, so a group that has been away since then can " +
		"bring it back; if 'fanoutctl access list' shows it again, get a new certificate with 'fanoutctl token create'"}
}

// removalWarnings returns a warning if the certificate of a removed member is still valid, because it has
// never been revoked.
func (s *GroupHandlers) removalWarnings(site string) []string {
	id := identity.ID{Group: s.Config.Group, Site: site}
	revoked := slices.ContainsFunc(s.Node.Catalog().Access().GetRevocations(), func(r *catalogv1.Revocation) bool {
		return r.GetId() == id.String()
	})
	usesCertificates := s.Config.TLS.Cert != ""
	if revoked || !usesCertificates {
		return nil
	}

	return []string{fmt.Sprintf("the certificate of %s stays valid until it expires or is revoked; to end it now, run at headquarters: "+
		"fanoutctl ca revoke site %[1]s --group %s", site, id.Group)}
}
