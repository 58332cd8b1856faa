package admin

import (
	"context"
	"fmt"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/identity"
)

// This file tells the person who revokes or removes somebody which access remains.

// revocationWarnings returns what the revocation of some certificates does not end.
func (s *AccessHandlers) revocationWarnings(ctx context.Context, id identity.ID) []string {
	if id.User != "" {
		return s.userWarnings(ctx, access.NameOf(id.Group, id.User))
	}
	hasKeys := s.Config.Authority.Dir != "" || s.Config.Trust.Key != ""
	if id.Group == s.Config.Group && hasKeys {
		return []string{fmt.Sprintf("%s is a site of headquarters, so its disk may have the CA and the signing key; "+
			"if somebody else can read that disk, replace both (docs/security.md#when-a-key-is-stolen)", id.Site)}
	}
	return nil
}

// removalWarnings warns if a member that was removed has never been revoked.
func (s *GroupHandlers) removalWarnings(site string) []string {
	id := identity.ID{Group: s.Config.Group, Site: site}
	revoked := slices.ContainsFunc(s.Node.Catalog().Access().GetRevocations(), func(r *catalogv1.Revocation) bool {
		return r.GetId() == id.String()
	})
	if revoked || s.Config.TLS.Cert == "" {
		return nil
	}
	return []string{fmt.Sprintf("the certificate of %s stays valid until it expires or is revoked; to end it now, run at headquarters: "+
		"fanoutctl ca revoke site %[1]s --group %s", site, id.Group)}
}
