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
// It yields nothing if certificates have at most the default lifetime, and stops at maxAutomaticRevocations.
func (i *Issuer) RemovedSites(top string) iter.Seq2[identity.ID, time.Time] {
	return func(yield func(identity.ID, time.Time) bool) {
		lifetime := i.Config.Authority.Lifetime
		if lifetime <= config.DefaultCertificate {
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
				isMember := slices.ContainsFunc(group.GetSites(), func(s *catalogv1.GroupSite) bool {
					return s.GetSite() == id.Site
				})
				isExpiredOrRevoked := i.Env.Since(removedAt) > lifetime || isRevoked(table, id, removedAt)
				if id.Validate() != nil || isMember || isExpiredOrRevoked {
					continue
				}
				if !yield(id, removedAt) {
					return
				}
			}
		}
	}
}

// RevokeRemoved revokes the certificates of removed members while this agent leads headquarters, until ctx ends.
func (i *Issuer) RevokeRemoved(ctx context.Context) {
	for wait.Sleep(ctx, removalCheckEvery) {
		// Only the leader revokes.
		if !i.Node.IsRoot() {
			continue
		}
		for id, removedAt := range i.RemovedSites(i.Config.Group) {
			if i.Env.Since(removedAt) < removalGrace {
				continue
			}

			setRevocation := &catalogv1.SetRevocation{Revocation: &catalogv1.Revocation{Id: id.String()}}
			change := &catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: setRevocation}}
			err := i.Node.Change(ctx, actor, change)
			if err != nil {
				i.Logger.Warn("the certificate of a removed member was not revoked yet", "member", id.Site, "error", err)
				break
			}
			i.Events.Warning("CertificateRevoked", "" /* ref */, fmt.Sprintf("%s, by %s", id, actor))
		}
	}
}
