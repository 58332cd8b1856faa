package upgrader

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// manifestTimeout limits the time for getting a manifest that has not come with its record.
const manifestTimeout = time.Minute

var upgradeRef = catalog.Ref{Repository: upgraderef.Repository, Tag: upgraderef.Tag}

// order is what headquarters wants of this group. Builds are named by their digests, which may be empty.
type order struct {
	// isKnown is false while the catalog may lack the record, or if the site must not trust that.
	isKnown bool
	// distrust is the reason in the second case.
	distrust string
	revision uint64

	// assigned is the build that the group should run, and rollout is the ID of the rollout that has assigned it.
	assigned, rollout string
	// upcoming is the build of the latest rollout, whether or not that has reached the group, and latestRollout is its ID.
	upcoming, latestRollout string
	// final is the newest build that is final.
	final string
	// isRunningRolledBack means that an upgrade to the running build was rolled back.
	isRunningRolledBack bool

	// isFrozen means that a freeze forbids to start another version.
	isFrozen bool
}

// currentOrder reads the order from the catalog.
func (u *Upgrader) currentOrder() order {
	snap := u.Node.Catalog()
	if !u.Node.Replayed() || !desired.IsComplete(snap) {
		return order{}
	}

	record, found := snap.Get(upgradeRef)
	if !found {
		// A group that does not get the repository can't know of a rollback. So a candidate must stay there.
		mayBeMissing := desired.IsDropped(snap, upgraderef.Repository) && u.Dir.State().Candidate.IsActive()
		return order{isKnown: !mayBeMissing}
	}

	if err := u.Node.CheckRecord(record); err != nil {
		return order{distrust: err.Error()}
	}

	o := order{
		isKnown:  true,
		revision: record.GetRevision(),
		assigned: catalog.ShownBy(record, u.Config.Group),
		rollout:  desired.ReleaseFor(record, u.Config.Group).GetRollout(),
		final:    catalog.TagDigest(record),

		isRunningRolledBack: recovery.Find(record.GetLifecycle().GetWithdrawn(), u.Machine.Running) != nil,
	}
	for _, release := range slices.Backward(record.GetReleases()) {
		if release.GetRollout() != "" {
			o.upcoming = release.GetTarget().GetDigest()
			o.latestRollout = release.GetRollout()
			break
		}
	}

	freeze, _ := u.Content.Desired.Frozen(record)
	_, mayRollBack := u.Content.Desired.RollbackDespiteFreezes(record, u.Machine.Running)
	o.isFrozen = freeze != nil && !mayRollBack
	return o
}

// loadedBuild is a manifest that the site has read. Either Build or invalid is nil.
type loadedBuild struct {
	digest string
	*upgrade.Build
	invalid error
}

// version returns the version that the build claims to have, or "".
func (b loadedBuild) version() string {
	if b.Build == nil {
		return ""
	}
	return b.Version
}

// target returns the build at which the site should work: the upcoming one, unless that is older than the assigned
// one. Its digest is empty if there is none. After an error, the result has only the digest that could not be read.
func (u *Upgrader) target(ctx context.Context, o order) (loadedBuild, error) {
	loaded := map[string]loadedBuild{}
	for _, digest := range []string{o.upcoming, o.assigned} {
		build, err := u.load(ctx, o, digest)
		if err != nil {
			return build, err
		}
		loaded[digest] = build
	}
	u.builds = loaded

	upcoming := loaded[o.upcoming]
	assigned := loaded[o.assigned]
	isFinalNewer := o.assigned == o.final && o.rollout == "" && upgrade.IsNewer(assigned.version(), upcoming.version())
	if o.upcoming == "" || isFinalNewer {
		return assigned, nil
	}
	return upcoming, nil
}

func (u *Upgrader) load(ctx context.Context, o order, digest string) (loadedBuild, error) {
	if build, isCached := u.builds[digest]; isCached || digest == "" {
		return build, nil
	}

	ctx, cancel := context.WithTimeout(ctx, manifestTimeout)
	defer cancel()
	build := loadedBuild{digest: digest}
	sources := source.Chain{u.Content.Local, u.Content.Sites}
	manifest, err := sources.Manifest(ctx, o.request(digest, digest))
	if err != nil {
		return build, err
	}

	build.Build, build.invalid = upgrade.ParseBuild(manifest.Content)
	return build, nil
}

// request returns the request for a part of a build.
func (o order) request(build, digest string) transfer.Request {
	return transfer.Request{
		Repository: upgraderef.Repository,
		Tag:        upgraderef.Tag,
		Revision:   o.revision,
		Root:       build,
		Digest:     digest,
	}
}
