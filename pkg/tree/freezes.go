package tree

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A freeze stops all changes of tags in a group and below it. It must also last if the frozen group loses its
// data. So the leader of each group above stores the freezes that the groups below report, and gives them back
// to a child that attaches without a catalog.
//
// The leader also stores frozen tags. A frozen tag records which image a tag has in a frozen group, where the
// tag's current record does not show that. For example, hq/gd is frozen while app/web:live has image A, and
// headquarters then moves the tag to B. The frozen tag keeps the former record with A, so that hq/gd can get A
// again. If hq/gd had not even received A, the frozen tag also has the older image that the group reports.
//
// The leader learns of such images from the pending refs in the health reports. A ref is pending at a site
// while the site's tag is not what the catalog asks for. pkg/catalog/DESIGN.md describes the whole model.

const (
	// maxNotedFreezes and maxNotedTags limit the freezes and the frozen tags in one NoteFreezes change. The
	// next call of rememberFreezes stores the rest.
	maxNotedFreezes = 8
	maxNotedTags    = 500
	// frozenTagsInterval is the minimum time between two comparisons of the tags that frozen groups report.
	// The pause grows by frozenTagCost for each compared tag, so that a large tree does not keep its leader
	// busy.
	frozenTagsInterval = time.Second
	frozenTagCost      = time.Millisecond
	// tidyInterval is the minimum time between two attempts to drop the frozen tags while nothing is frozen.
	tidyInterval = time.Minute
	// reportDelay is how long a site may take to report that a tag has moved.
	reportDelay = 2 * time.Second
)

// freezeUpkeep is the state that rememberFreezes keeps between its calls.
type freezeUpkeep struct {
	// lastTidy is when the last NoteFreezes change was committed. Each such change tidies the catalog: it
	// drops the frozen tags that only ended freezes needed.
	lastTidy time.Time
	// activeAtTidy are the freezes that were active at that time.
	activeAtTidy []*catalogv1.Freeze
	// nextTagCheck is the earliest time for the next comparison of the tags that frozen groups report.
	nextTagCheck time.Time
}

// isTidyDue reports whether the catalog may have frozen tags that none of the active freezes needs.
func (u *freezeUpkeep) isTidyDue(snap *catalog.Snapshot, active []*catalogv1.Freeze) bool {
	if !snap.HasFrozenTags() {
		return false
	}
	if !slices.Equal(active, u.activeAtTidy) {
		return true
	}
	// Frozen tags can also arrive while nothing is frozen, from a parent that has not learned of a freeze's end.
	return len(active) == 0 && time.Since(u.lastTidy) >= tidyInterval
}

// rememberFreezes stores in the catalog the freezes and the tags that frozen groups report, and drops the
// frozen tags that are no longer needed. The leader calls it in each round of its reconcile loop.
func (l *leadership) rememberFreezes(state *freezeUpkeep) error {
	snap := l.node.Catalog()
	if snap.Level() < feature.FreezeMemory {
		return nil
	}

	// Believed is the time of day, but stands still while the clock is in doubt. So a wrong clock ends no
	// freeze.
	active := snap.AllFreezes(l.node.cfg.Env.Believed())
	note := l.changedFreezes(snap)
	if len(active) > 0 && !time.Now().Before(state.nextTagCheck) {
		var compared int
		note.Tags, compared = l.unexpectedTags(snap, active)
		state.nextTagCheck = time.Now().Add(frozenTagsInterval + time.Duration(compared)*frozenTagCost)
	}

	// Even an empty note drops the frozen tags that are no longer needed.
	isEmpty := proto.Size(note) == 0
	if isEmpty && !state.isTidyDue(snap, active) {
		return nil
	}

	ctx, cancel := context.WithTimeout(l.ctx, l.node.cfg.Timeouts.Call)
	defer cancel()
	if err := l.proposeAll(ctx, []*catalogv1.Change{noteFreezesChange(note)}); err != nil {
		return err
	}

	state.lastTidy = time.Now()
	state.activeAtTidy = active
	return nil
}

func noteFreezesChange(note *catalogv1.NoteFreezes) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_NoteFreezes{NoteFreezes: note}}
}

// changedFreezes compares the stored freezes of the groups below with their health reports. It returns the
// freezes that have started or changed, and the groups whose freezes have ended.
func (l *leadership) changedFreezes(snap *catalog.Snapshot) *catalogv1.NoteFreezes {
	note := &catalogv1.NoteFreezes{}
	now := l.node.cfg.Env.Believed()

	stored := map[string]*catalogv1.Freeze{}
	for _, f := range snap.FreezesBelow() {
		if f.GetUntil().AsTime().After(now) {
			stored[f.GetGroup()] = f
		} else {
			note.Thawed = append(note.Thawed, f.GetGroup())
		}
	}

	for g := range snap.Groups() {
		groupHealth, isConnected := l.table.Group(g.Path)
		// Skip a group whose report can't be trusted:
		//   - There is no contact with the group (Lost).
		//   - The group has no epoch, and so no catalog. It may not have got its freeze back yet.
		if !isConnected || groupHealth.GetLost() || groupHealth.GetPosition().GetEpoch() == "" {
			continue
		}

		f := groupHealth.GetFreeze()
		isFrozen := f.GetGroup() == g.Path && f.GetUntil().AsTime().After(now)
		if !isFrozen {
			if stored[g.Path] != nil {
				note.Thawed = append(note.Thawed, g.Path)
			}
			continue
		}

		hasChanged := !proto.Equal(f, stored[g.Path])
		if hasChanged && len(note.Below) < maxNotedFreezes && catalog.ValidFreeze(f) {
			note.Below = append(note.Below, f)
		}
	}
	return note
}

// unexpectedTags returns the tags for which a frozen group reports a different image than the catalog expects,
// for example because a release was still on its way when the freeze started. It returns at most maxNotedTags.
// compared is the number of pending refs that the frozen sites report.
func (l *leadership) unexpectedTags(
	snap *catalog.Snapshot, active []*catalogv1.Freeze,
) (tags []*catalogv1.FrozenTag, compared int) {
	ownGroup := &catalogv1.Group{Path: l.node.cfg.Group, Sites: l.node.groupSites(snap)}
	now := l.node.cfg.Env.Now()

	for _, g := range append(slices.Collect(snap.Groups()), ownGroup) {
		freezes := freezesApplyingTo(g.Path, active)
		if len(freezes) == 0 {
			continue
		}

		for _, site := range g.Sites {
			for _, p := range l.table.PendingRefs(site.GetSite()) {
				compared++
				if len(tags) == maxNotedTags {
					continue
				}
				if t := l.unexpectedTag(snap, freezes, g, p, now); t != nil {
					tags = append(tags, t)
				}
			}
		}
	}
	return tags, compared
}

// freezesApplyingTo returns those of the freezes that belong to a group or to a group above it.
func freezesApplyingTo(group string, freezes []*catalogv1.Freeze) (applying []*catalogv1.Freeze) {
	for _, f := range freezes {
		if grouppath.Within(group, f.GetGroup()) {
			applying = append(applying, f)
		}
	}
	return applying
}

// unexpectedTag returns the frozen tag to store for one pending ref of a site in a frozen group, or nil if there
// is nothing to store. freezes are the active freezes that apply to the group.
func (l *leadership) unexpectedTag(
	snap *catalog.Snapshot, freezes []*catalogv1.Freeze, frozenGroup *catalogv1.Group,
	pending *treev1.PendingRef, now time.Time,
) *catalogv1.FrozenTag {
	if !hasDeliveredImage(pending) {
		return nil
	}
	ref := catalog.Ref{Repository: pending.GetRepository(), Tag: pending.GetTag()}
	rec, ok := snap.Get(ref)
	if !ok {
		return nil
	}

	group := frozenGroup.GetPath()
	freeze := catalog.FirstFreeze(freezes, rec, now)
	if freeze == nil {
		return nil // no freeze covers this tag
	}
	if snap.ReportedFrozen(freeze, ref, group) != "" {
		return nil // the group's image is already stored
	}
	// Right after the start of a freeze, the site's report may be older than the freeze, and the tag may have
	// moved just in time.
	if now.Sub(freeze.GetSince().AsTime()) < reportDelay {
		return nil
	}

	// The expected image is the one that the group had to serve when the freeze started.
	recAtFreeze, _ := snap.AtFreeze(freeze, rec)
	expected := catalog.ShownBy(recAtFreeze, group)
	digest := pending.GetDigest()
	if digest == expected {
		return nil
	}
	images := tagImagesNewestFirst(rec, group)
	if !slices.Contains(images, digest) {
		return nil // the tag has never had this image
	}

	if len(frozenGroup.GetSites()) > 1 {
		// The catalog stores one image for the whole group, so take the newest image that any of its sites
		// serves. An older one would move the other sites back if they lose the tag.
		//
		// Store the newest image even if it is the expected one. Otherwise the older image would be stored later,
		// when the site with the newest image loses the tag and stops reporting it.
		served := l.servedImages(snap, rec, group)

		// A deletion can't be stored. A site that is not known to have an image may have applied it, and would go back.
		isWitness := func(site *catalogv1.GroupSite) bool { return site.GetRegistryType() == health.Witness }
		withRegistry := slices.DeleteFunc(slices.Clone(frozenGroup.GetSites()), isWitness)
		if expected == "" && len(served) < len(withRegistry) {
			return nil
		}

		served = append(served, digest)
		// The search always succeeds, because digest is in both lists.
		newest := slices.IndexFunc(images, func(d string) bool { return slices.Contains(served, d) })
		digest = images[newest]
	}

	report := &catalogv1.FrozenReport{Group: group, Digest: digest, Since: freeze.GetSince()}
	return &catalogv1.FrozenTag{
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Reports:    []*catalogv1.FrozenReport{report},
	}
}

// hasDeliveredImage reports whether the site's tag has an image that fanout has delivered. That excludes the
// changes that somebody has made at the site: drift, even if accepted, and pushes that are not published yet.
func hasDeliveredImage(pending *treev1.PendingRef) bool {
	if pending.GetDigest() == "" {
		return false
	}
	changedAtSite := states.Of(pending).Is(states.Drifted, states.Accepted) || Unpublished(pending)
	return !changedAtSite
}

// tagImagesNewestFirst returns the digests of the current and the earlier images of a tag, as a group sees it.
func tagImagesNewestFirst(rec *catalogv1.Record, group string) []string {
	groupRecord := catalog.Project(rec, group)
	return append([]string{groupRecord.GetTarget().GetDigest()}, groupRecord.GetHistory()...)
}

// servedImages returns the digests of the images that the sites of a group are known to have under the tag of
// a record.
func (l *leadership) servedImages(snap *catalog.Snapshot, rec *catalogv1.Record, group string) (digests []string) {
	ref := catalog.RefOf(rec)
	_, sites, pending := l.table.Read([]catalog.Ref{ref})

	for _, site := range sites {
		// Witnesses have no registry, and the report of a site that is still starting is incomplete.
		if site.GetGroup() != group || site.GetRegistry() == "" || site.GetStarting() {
			continue
		}
		switch p := pending.Get(site.GetSite(), ref, snap); {
		case p != nil && !states.Of(p).Is(states.Drifted, states.Accepted):
			digests = append(digests, p.GetDigest())
		case p == nil && health.HasProcessed(site, rec.GetRevision()) && !health.HasGaps(site):
			// The site has processed the record's revision, and its list of pending refs is complete. So the
			// ref is certainly not pending, and the site has the record's image.
			digests = append(digests, catalog.ShownBy(rec, group))
		}
	}

	return slices.DeleteFunc(digests, func(d string) bool { return d == "" })
}

// lostFreezes returns the stored freezes of the child and of the groups below it. They go into the welcome,
// the parent's first message on the stream. It returns nil if the child has a catalog, since it then still has
// its freezes.
func (s *childSender) lostFreezes(snap *catalog.Snapshot) (lost []*catalogv1.Freeze) {
	// feed.At is how far the child has followed the catalog. A child without a catalog has no epoch.
	if s.feed.At.GetEpoch() != "" {
		return nil
	}
	for _, f := range snap.FreezesBelow() {
		if grouppath.Within(f.GetGroup(), s.group) {
			lost = append(lost, f)
		}
	}
	return lost
}

// isAffectedByFreeze reports whether an active freeze applies to the child, or to a group below it.
func (s *childSender) isAffectedByFreeze() bool {
	snap := s.leader.node.Catalog()
	return slices.ContainsFunc(snap.AllFreezes(s.leader.node.cfg.Env.Now()), func(f *catalogv1.Freeze) bool {
		return grouppath.Within(f.GetGroup(), s.group) || grouppath.Within(s.group, f.GetGroup())
	})
}

// frozenTags returns the frozen tags that the child needs with the records of a message, and does not have
// yet. The former records in them are signed like all other records.
func (s *childSender) frozenTags(msg *treev1.Records) (tags []*catalogv1.FrozenTag) {
	snap := s.leader.node.Catalog()

	// Send only the frozen tags of revisions that the child has not seen, since it has stored the others
	// itself. A resync sends the catalog again from the start, so it sends all frozen tags.
	seen := s.feed.At.GetRevision()
	if msg.GetResync() != "" {
		seen = 0
	}

	for _, rec := range msg.GetRecords() {
		tag := snap.FrozenTagFor(catalog.RefOf(rec), s.group, seen)
		if tag == nil {
			continue
		}
		for _, former := range tag.Former {
			if former.Record != nil {
				signed := s.leader.node.trust.signRecords([]*catalogv1.Record{former.Record}, s.group, snap)
				former.Record = signed[0]
			}
		}
		tags = append(tags, tag)
	}
	return tags
}

// newSizeCheck returns a function that counts one record after another towards the size of a message, and
// reports whether the record still fits. The records have the limits of Node.newMessageSizeCheck. The frozen
// tags that travel with them have a limit of their own. sizeDivisor reduces the limits in bytes.
func (s *childSender) newSizeCheck(sizeDivisor int) func(*catalogv1.Record) bool {
	snap := s.leader.node.Catalog()
	tryAddRecord := s.leader.node.newMessageSizeCheck(sizeDivisor)
	frozenTagBytes := 0
	return func(rec *catalogv1.Record) bool {
		if frozenTagBytes > maxSendRecordBytes/sizeDivisor {
			return false
		}
		if !tryAddRecord(rec) {
			return false
		}
		// Assume that the child has seen no revision, which gives the largest possible size.
		const noSeenRevision = 0
		frozenTagBytes += proto.Size(snap.FrozenTagFor(catalog.RefOf(rec), s.group, noSeenRevision))
		return true
	}
}

// changeToRestoreFreeze returns the change that stores a freeze of this group or of a group below it. canStore
// is false if the group's feature level is too low for that.
func (n *Node) changeToRestoreFreeze(freeze *catalogv1.Freeze) (_ *catalogv1.Change, canStore bool) {
	if freeze.GetGroup() == n.cfg.Group {
		setFreeze := &catalogv1.SetFreeze{Freeze: freeze, Restored: true}
		return &catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: setFreeze}}, true
	}
	if n.Catalog().Level() < feature.FreezeMemory {
		return nil, false
	}
	return noteFreezesChange(&catalogv1.NoteFreezes{Below: []*catalogv1.Freeze{freeze}}), true
}

// restoreFreezes stores the freezes that the parent has given back in its welcome, if this group has no
// catalog. It must return before the first record is imported.
func (a *attachClient) restoreFreezes(ctx context.Context, lost []*catalogv1.Freeze) error {
	node := a.leader.node
	if len(lost) == 0 {
		return nil
	}
	hasCatalog := node.Catalog().Position().GetEpoch() != ""
	if hasCatalog {
		return nil
	}

	for _, freeze := range lost {
		if !grouppath.Within(freeze.GetGroup(), node.cfg.Group) {
			return message.Errorf("the parent returns a freeze of %.80q, which is not within this group", freeze.GetGroup())
		}
		if !freeze.GetUntil().AsTime().After(node.cfg.Env.Now()) {
			continue // the freeze has ended
		}
		change, canStore := node.changeToRestoreFreeze(freeze)
		if !canStore {
			continue
		}

		if err := a.leader.proposeAll(ctx, []*catalogv1.Change{change}); err != nil {
			return fmt.Errorf("restoring the freeze of %s: %w", freeze.GetGroup(), err)
		}
	}
	return nil
}
