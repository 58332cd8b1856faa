package source

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// revisionTimeout bounds how long a request waits for the record that it names.
const revisionTimeout = 3 * time.Second

// AuthorizePeer returns an error unless the caller's TLS identity is that of a site and its group. People are no
// sites, also those of the same group. Without TLS every caller is accepted.
func AuthorizePeer(ctx context.Context, tls bool, group, site string) error {
	if !tls {
		return nil
	}
	id, ok := identity.PeerID(ctx)
	if !ok {
		return fmt.Errorf("%w: the caller has no TLS identity", transfer.ErrDenied)
	}
	if !id.IsSite() || id.Group != group || id.Site != site {
		return fmt.Errorf("%w: %s claims to be site %q of group %q", transfer.ErrDenied, id, site, group)
	}
	return nil
}

// Authorize returns an error unless a site may read digests for a purpose: they must lie under a record in
// the scope of its group. If far is set, manifests that are needed to find that out may come from other
// sites. It is the Authorize of transfer.ServerConfig.
func (srv *Server) Authorize(
	ctx context.Context, caller *transferv1.Caller, purpose *transferv1.Purpose, mayAskOthers bool, digests ...string,
) error {
	if err := AuthorizePeer(ctx, srv.Config.TLS.Enabled(), caller.GetGroup(), caller.GetSite()); err != nil {
		return err
	}
	if strings.HasPrefix(srv.Config.Group, caller.GetGroup()+"/") {
		return srv.authorizeAbove(ctx, purpose, digests...)
	}
	sameGroup := caller.GetGroup() == srv.Config.Group
	if !sameGroup && !strings.HasPrefix(caller.GetGroup(), srv.Config.Group+"/") {
		return fmt.Errorf("%w: group %q is not below %q", transfer.ErrDenied, caller.GetGroup(), srv.Config.Group)
	}
	ref := refOf(purpose)
	snap, rec := srv.waitForRevision(ctx, ref, purpose.GetRevision())
	if rec.GetRevision() < purpose.GetRevision() {
		return fmt.Errorf("%w: %s has not seen revision %d of %s yet",
			transfer.ErrUnavailable, srv.Config.Site, purpose.GetRevision(), ref)
	}
	if !srv.InScope(snap, caller.GetGroup(), ref.Repository) {
		return fmt.Errorf("%w: %s is not in the scope of %s", transfer.ErrDenied, ref, caller.GetGroup())
	}
	var findElsewhere findManifest
	if mayAskOthers || !sameGroup {
		findElsewhere = func(ctx context.Context, digest string) (store.Manifest, error) {
			return srv.manifestForCaller(ctx, caller, purpose, digest)
		}
	}
	target := cmp.Or(srv.recent.targetOf(rec, purpose.GetRoot()), frozenTarget(snap, ref, purpose.GetRoot()))
	// Only frozen groups and other masters fetch former images.
	isMaster := sameGroup && srv.Config.Headquarters()
	if target == nil && (isMaster || srv.hasFreezes(snap)) {
		var err error
		if target, err = srv.formerReferrer(ctx, snap, rec, purpose.GetRoot(), findElsewhere); err != nil {
			return err
		}
	}
	if target == nil {
		return fmt.Errorf("%w: %s was never under %s", transfer.ErrDenied, purpose.GetRoot(), ref)
	}
	return srv.checkUnder(ctx, ref, target, digests, findElsewhere)
}

// InScope reports whether this group, or one below it, may read a repository here.
func (srv *Server) InScope(snap *catalog.Snapshot, group, repo string) bool {
	subgroup, ok := snap.Group(group)
	return group == srv.Config.Group || ok && catalog.MatchScope(subgroup.GetDemand(), repo)
}

// IsPartOf reports whether a blob lies under an image that this site has in a repository, or holds for it. The image need
// not be published.
func (srv *Server) IsPartOf(ctx context.Context, repo, target, digest string) bool {
	if held, _ := srv.Local.Registry.HasHold(repo, target); !held {
		if _, err := srv.Local.Registry.Resolve(ctx, repo, target); err != nil {
			return false
		}
	}
	return srv.checkUnder(ctx, catalog.Ref{Repository: repo}, &catalogv1.Descriptor{Digest: target}, []string{digest}, nil) == nil
}

// checkUnder returns an error unless all digests lie under a root of a record. Manifests that are not here are read
// through elsewhere, if it is set.
func (srv *Server) checkUnder(
	ctx context.Context, ref catalog.Ref, target *catalogv1.Descriptor, digests []string, findElsewhere findManifest,
) error {
	if srv.Node.Catalog().Purged(ref.Repository, target.GetDigest()) {
		return fmt.Errorf("%w: %s was purged", transfer.ErrDenied, target.GetDigest())
	}
	closure, err := srv.Local.closureContaining(ctx, digests, target, func(ctx context.Context, d string) (registry.Manifest, error) {
		m, err := srv.manifestOrFind(ctx, ref.Repository, d, findElsewhere)
		return registry.Manifest(m), err
	})
	if err != nil {
		return fmt.Errorf("%w: reading what is under %s: %w", transfer.ErrUnavailable, target.GetDigest(), err)
	}
	for _, d := range digests {
		if !closure.has(d) {
			return fmt.Errorf("%w: %s is not under %s of %s", transfer.ErrDenied, d, target.GetDigest(), ref)
		}
	}
	return nil
}

// waitForRevision waits a moment until this member has a revision of a ref: the caller may have received it
// earlier.
func (srv *Server) waitForRevision(
	ctx context.Context, ref catalog.Ref, revision uint64,
) (*catalog.Snapshot, *catalogv1.Record) {
	ctx, cancel := context.WithTimeout(ctx, revisionTimeout)
	defer cancel()
	changed, stop := srv.Node.Watch()
	defer stop()
	for {
		snap := srv.Node.Catalog()
		rec, ok := snap.Get(ref)
		isLeftOut := !ok && snap.Position().GetRevision() >= revision
		if isLeftOut && srv.OnDemand != nil { // another member may fetch it on demand
			rec, _ = srv.OnDemand.Record(ctx, ref)
			ok = rec != nil
		}
		if ok && rec.GetRevision() >= revision {
			return snap, rec
		}
		select {
		case <-ctx.Done():
			return snap, rec
		case <-changed:
		}
	}
}

// targetOf returns the root of a record with a digest. Former targets count, too.
func targetOf(rec *catalogv1.Record, digest string) *catalogv1.Descriptor {
	for _, d := range desired.Targets(rec) {
		if d.GetDigest() == digest {
			return d
		}
	}
	for _, d := range rec.GetHistory() {
		if d == digest {
			return &catalogv1.Descriptor{Digest: d}
		}
	}
	return nil
}

// frozenTarget is targetOf for the replaced records that frozen groups still show.
func frozenTarget(snap *catalog.Snapshot, ref catalog.Ref, digest string) *catalogv1.Descriptor {
	for _, rec := range snap.FormerRecords(ref) {
		if target := targetOf(rec, digest); target != nil {
			return target
		}
	}
	return nil
}

// authorizeAbove returns an error unless digests lie under a record of this group. A group above asks for
// them when it has lost them, so its revision may be older or newer. It gets nothing that is outside of this
// group's scope.
func (srv *Server) authorizeAbove(ctx context.Context, purpose *transferv1.Purpose, digests ...string) error {
	ref := refOf(purpose)
	rec, ok := srv.Node.Catalog().Get(ref)
	target := cmp.Or(targetOf(rec, purpose.GetRoot()), frozenTarget(srv.Node.Catalog(), ref, purpose.GetRoot()))
	if !ok || target == nil {
		return fmt.Errorf("%w: %s under %s", transfer.ErrNotFound, purpose.GetRoot(), ref)
	}
	return srv.checkUnder(ctx, ref, target, digests, func(ctx context.Context, digest string) (store.Manifest, error) {
		return srv.nearbyManifest(ctx, purpose, digest)
	})
}
