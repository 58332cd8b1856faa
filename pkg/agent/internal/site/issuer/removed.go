package issuer

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// A removed member must lose its access within seven days. It can't renew its certificate, so a certificate
// that is valid for at most a week expires in time. If certificates have a longer lifetime, headquarters
// revokes the member's certificate. Each group reports its removals until it sees the revocations.

const (
	// removalGrace is the time between a removal and the revocation. During this time, "member add" is enough
	// to undo the removal. The rest of the week is a reserve for links that are down.
	removalGrace = 3 * 24 * time.Hour
	// removalCheckEvery is how often the leader checks for removals.
	removalCheckEvery = time.Minute
	// maxAutomaticRevocations limits the list of revocations: once it is this long, only people can add more.
	// Otherwise a stolen site could fill the list by reporting invented members, and then nobody could revoke
	// that site.
	maxAutomaticRevocations = 768
)

// RemovedSites yields the former members of the group top, and of the groups below it, whose certificates need
// a revocation. Each comes with the time of its removal. Only the leader of headquarters has this information.
// It yields nothing if certificates have at most the default lifetime of a week.
//
// It stops once the list of revocations has maxAutomaticRevocations entries. The caller may add entries while it
// iterates, so the list is read again for each removal.
func (i *Issuer) RemovedSites(top string) iter.Seq2[identity.ID, time.Time] {
	return func(yield func(identity.ID, time.Time) bool) {
		if i.Config.Authority.Lifetime <= config.DefaultCertificate {
			return
		}

		for _, group := range i.Node.Health().Groups {
			if !grouppath.Within(group.GetGroup(), top) {
				continue
			}
			for _, r := range group.GetRemovals() {
				table := i.Node.Catalog().Access()
				if len(table.GetRevocations()) >= maxAutomaticRevocations {
					return
				}

				id := identity.ID{Group: group.GetGroup(), Site: r.GetSite()}
				removedAt := r.GetAt().AsTime()
				if !i.needsRevocation(table, id, removedAt, group.GetSites()) {
					continue
				}
				if !yield(id, removedAt) {
					return
				}
			}
		}
	}
}

// needsRevocation reports whether a site that was reported as removed may still have a valid certificate that it
// should not have. members are the current members of its group.
func (i *Issuer) needsRevocation(
	table *catalogv1.Access, id identity.ID, removedAt time.Time, members []*catalogv1.GroupSite,
) bool {
	if id.Validate() != nil {
		return false
	}
	if slices.ContainsFunc(members, func(s *catalogv1.GroupSite) bool { return s.GetSite() == id.Site }) {
		return false // it was added again
	}

	// The site can't have renewed after its removal, so its newest certificate is from removedAt at the latest.
	if i.Env.Since(removedAt) > i.Config.Authority.Lifetime {
		return false // the certificate has expired
	}
	return !isRevoked(table, id, removedAt)
}

// RevokeRemoved revokes the certificates of removed members while this agent leads headquarters, until ctx ends.
func (i *Issuer) RevokeRemoved(ctx context.Context) {
	for wait.Sleep(ctx, removalCheckEvery) {
		if isLeader := i.Node.IsRoot(); isLeader {
			i.revokeOverdue(ctx)
		}
	}
}

// revokeOverdue revokes the certificates of the members that were removed at least removalGrace ago. It stops
// at the first error, and leaves the rest to the next check.
func (i *Issuer) revokeOverdue(ctx context.Context) {
	for id, removedAt := range i.RemovedSites(i.Config.Group) {
		if i.Env.Since(removedAt) < removalGrace {
			continue
		}

		setRevocation := &catalogv1.SetRevocation{Revocation: &catalogv1.Revocation{Id: id.String()}}
		change := &catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: setRevocation}}
		if err := i.Node.Change(ctx, actor, change); err != nil {
			i.Logger.Warn("the certificate of a removed member was not revoked yet", "member", id.Site, "error", err)
			return
		}
		i.Events.Warning("CertificateRevoked", "" /* ref */, fmt.Sprintf("%s, by %s", id, actor))
	}
}
