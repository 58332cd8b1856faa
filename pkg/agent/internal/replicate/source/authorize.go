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

// revisionTimeout limits how long a request waits until this site has the revision of the record that it
// names.
const revisionTimeout = 3 * time.Second

// AuthorizePeer returns an error unless the caller's TLS identity is that of the given site in the given
// group. It rejects the certificates of people, even of the same group. If tls is false, it accepts every
// caller.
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

// Authorize returns an error unless the calling site may read the digests. It implements
// transfer.ServerConfig.Authorize.
//
// Each request for content has a purpose, which names a record and one image or referrer of it, the target.
// The field for the target is called Root. For example, a site asks for a layer as a part of the image
// sha256:1a2b of app/web:1 at revision 7.
//
// The caller's group must request the record's repository (see InScope), and all digests must be parts of the
// target.
//
// To check the digests, Authorize needs the target's manifests. If this site lacks them, Authorize requests them
// from other sites. For a caller from this site's own group, it does so only if mayAskOthers is set.
func (srv *Server) Authorize(
	ctx context.Context, caller *transferv1.Caller, purpose *transferv1.Purpose, mayAskOthers bool, digests ...string,
) error {
	if err := AuthorizePeer(ctx, srv.Config.TLS.Enabled(), caller.GetGroup(), caller.GetSite()); err != nil {
		return err
	}

	// The caller must belong to a group above this one, to this group, or to a group below it.
	isAbove := strings.HasPrefix(srv.Config.Group, caller.GetGroup()+"/")
	sameGroup := caller.GetGroup() == srv.Config.Group
	isBelow := strings.HasPrefix(caller.GetGroup(), srv.Config.Group+"/")
	if isAbove {
		return srv.authorizeAbove(ctx, purpose, digests...)
	}
	if !sameGroup && !isBelow {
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

	var findElsewhere findManifest // While it is nil, only this site's own manifests are used.
	if mayAskOthers || isBelow {
		findElsewhere = func(ctx context.Context, digest string) (store.Manifest, error) {
			return srv.manifestForCaller(ctx, caller, purpose, digest)
		}
	}

	// Find the target among the images of the record, the images that frozen groups still serve, and the
	// referrers of former images.
	target := cmp.Or(srv.recent.findAndRemember(rec, purpose.GetRoot()), frozenTarget(snap, ref, purpose.GetRoot()))
	if target == nil && srv.mayNeedFormerImages(snap, sameGroup) {
		var err error
		target, err = srv.formerReferrer(ctx, snap, rec, purpose.GetRoot(), findElsewhere)
		if err != nil {
			return err
		}
	}
	if target == nil {
		return fmt.Errorf("%w: %s was never under %s", transfer.ErrDenied, purpose.GetRoot(), ref)
	}
	return srv.checkPartsOf(ctx, ref, target, digests, findElsewhere)
}

// mayNeedFormerImages reports whether a caller may have a reason to fetch a former image of a tag. Only frozen groups
// and the other members of headquarters do that. sameGroup is true if the caller is a member of this group.
func (srv *Server) mayNeedFormerImages(snap *catalog.Snapshot, sameGroup bool) bool {
	isHeadquartersMember := sameGroup && srv.Config.Headquarters()
	return isHeadquartersMember || srv.hasFreezes(snap)
}

// InScope reports whether a group may read a repository at this site. This site's own group may read all
// repositories. A group below may read the repositories that it requests from its parent, which are its
// demand.
func (srv *Server) InScope(snap *catalog.Snapshot, group, repo string) bool {
	if group == srv.Config.Group {
		return true
	}
	subgroup, ok := snap.Group(group)
	return ok && catalog.MatchScope(subgroup.GetDemand(), repo)
}

// IsPartOf reports whether the blob with the digest is part of the image with the digest target. This site must
// have that image in the repository, or hold it for the repository. The image need not be published.
func (srv *Server) IsPartOf(ctx context.Context, repo, target, digest string) bool {
	if held, _ := srv.Local.Registry.HasHold(repo, target); !held {
		if _, err := srv.Local.Registry.Resolve(ctx, repo, target); err != nil {
			return false
		}
	}

	ref := catalog.Ref{Repository: repo}
	return srv.checkPartsOf(ctx, ref, &catalogv1.Descriptor{Digest: target}, []string{digest}, nil /* findElsewhere */) == nil
}

// checkPartsOf returns an error unless all digests are parts of target, which is an image or a referrer. It also
// returns an error if target was purged. It reads manifests that this site lacks through findElsewhere, which
// may be nil.
func (srv *Server) checkPartsOf(
	ctx context.Context, ref catalog.Ref, target *catalogv1.Descriptor, digests []string, findElsewhere findManifest,
) error {
	if srv.Node.Catalog().Purged(ref.Repository, target.GetDigest()) {
		return fmt.Errorf("%w: %s was purged", transfer.ErrDenied, target.GetDigest())
	}

	get := func(ctx context.Context, digest string) (registry.Manifest, error) {
		m, err := srv.manifestOrFind(ctx, ref.Repository, digest, findElsewhere)
		return registry.Manifest(m), err
	}
	closure, err := srv.Local.closureContaining(ctx, digests, target, get)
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

// waitForRevision waits until this member has at least the given revision of a ref, since the calling site may
// have received that revision first. After revisionTimeout it returns what this member has, so the record may be
// older or nil.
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
		// If the catalog has reached the revision but lacks the record, the group does not keep that tag.
		// Another member may still fetch the image on demand, so look up the record in the same way.
		isLeftOut := !ok && snap.Position().GetRevision() >= revision
		if isLeftOut && srv.OnDemand != nil {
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

// targetOf returns the descriptor of the record's image or referrer with the given digest, or nil if there is
// none. The former images in the record's history count, too, but their descriptors contain only the digest.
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

// frozenTarget is like targetOf, but searches the replaced records of a ref, whose images frozen groups still
// serve.
func frozenTarget(snap *catalog.Snapshot, ref catalog.Ref, digest string) *catalogv1.Descriptor {
	for _, rec := range snap.FormerRecords(ref) {
		if target := targetOf(rec, digest); target != nil {
			return target
		}
	}
	return nil
}

// authorizeAbove authorizes a caller from a group above this one. Such a caller asks for content that it has
// lost. The digests must be parts of a record in this group's catalog, so the caller gets nothing outside this
// group's scope. The revision is not checked, since the caller's may be older or newer.
func (srv *Server) authorizeAbove(ctx context.Context, purpose *transferv1.Purpose, digests ...string) error {
	ref := refOf(purpose)
	rec, ok := srv.Node.Catalog().Get(ref)
	target := cmp.Or(targetOf(rec, purpose.GetRoot()), frozenTarget(srv.Node.Catalog(), ref, purpose.GetRoot()))
	if !ok || target == nil {
		return fmt.Errorf("%w: %s under %s", transfer.ErrNotFound, purpose.GetRoot(), ref)
	}

	return srv.checkPartsOf(ctx, ref, target, digests, func(ctx context.Context, digest string) (store.Manifest, error) {
		return srv.nearbyManifest(ctx, purpose, digest)
	})
}
