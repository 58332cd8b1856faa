// Package lost collects the records that a restored headquarters has lost, and decides which of them it takes back.
// internal/rules/recovery has the model.
package lost

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Records has the newest verified record of each ref. Only headquarters can have signed them, so they need no more memory
// than its catalog did.
type Records struct {
	byRef map[catalog.Ref]*newest
	// reached has the newest change that each child has returned. The child knows all earlier ones, too.
	reached map[string]*catalogv1.Decision
	// purged has the refs that a child has returned as purges that are not suspended.
	purged map[catalog.Ref]bool
}

// NewRecords returns an empty collection.
func NewRecords() Records {
	return Records{
		byRef:   map[catalog.Ref]*newest{},
		reached: map[string]*catalogv1.Decision{},
		purged:  map[catalog.Ref]bool{},
	}
}

// Clear forgets the records, but neither the purges nor how far each child had got. A child's answer comes in several parts.
func (r Records) Clear() { clear(r.byRef) }

type newest struct {
	record *catalogv1.Record
	// children are those that have returned the record.
	children []string
	// byChild has the forms of a record that names groups. Each names only the groups within one child.
	byChild map[string]*catalogv1.Record
	// releasedTo has the groups that each rollout had reached, by its ID. Older records add to it, too.
	releasedTo map[string][]string
}

// ChangeOf returns the change that made a signed record.
func ChangeOf(rec *catalogv1.Record) *catalogv1.Decision {
	return &catalogv1.Decision{Epoch: rec.GetSignature().GetEpoch(), Revision: rec.GetRevision()}
}

// Add adds a record that a child has returned, and that was verified for all groups within that child.
func (r Records) Add(history recovery.History, child string, rec *catalogv1.Record) {
	if !history.IsLost(ChangeOf(rec)) {
		return
	}
	if history.Compare(ChangeOf(rec), r.reached[child]) > 0 {
		r.reached[child] = ChangeOf(rec)
	}

	ref := catalog.RefOf(rec)
	known := r.byRef[ref]
	if known == nil || history.Compare(ChangeOf(known.record), ChangeOf(rec)) < 0 {
		releasedTo := map[string][]string{}
		if known != nil {
			releasedTo = known.releasedTo
		}
		known = &newest{record: rec, releasedTo: releasedTo}
		r.byRef[ref] = known
	}

	last := recovery.LastRollout(rec)
	for _, group := range last.GetGroups() {
		if grouppath.Within(group, child) && !slices.Contains(known.releasedTo[last.GetRollout()], group) {
			known.releasedTo[last.GetRollout()] = append(known.releasedTo[last.GetRollout()], group)
		}
	}

	if history.Compare(ChangeOf(known.record), ChangeOf(rec)) > 0 {
		return
	}
	if !slices.Contains(known.children, child) {
		known.children = append(known.children, child)
	}
	if !NamesGroups(rec) {
		return
	}
	if known.byChild == nil {
		known.byChild = map[string]*catalogv1.Record{}
	}
	known.byChild[child] = rec
}

// Decide returns the changes that take records back, oldest first, and the refs for which a person must choose an image.
func (r Records) Decide(snap *catalog.Snapshot, tree Tree) (changes []*catalogv1.TakeBack, undecided []*treev1.NewerRef) {
	history := recovery.HistoryOf(snap)
	for _, ref := range slices.SortedFunc(maps.Keys(r.byRef), catalog.Ref.Compare) {
		n := r.byRef[ref]
		restored, _ := snap.Get(ref)
		if isSettled(history, restored, n.record) {
			if change := n.confirm(history, restored); change != nil {
				changes = append(changes, change)
			}
			continue
		}

		change, open := r.decideRef(snap, tree, n)
		if open != nil {
			undecided = append(undecided, open)
		}
		if change == nil || r.bringsPurged(snap, n, change) {
			continue
		}

		changes = append(changes, change)
		if change.Undecided {
			undecided = append(undecided, Describe(snap, change.Record))
		}

		// A rollout that stays may have reached further groups, although it has moved no tag there.
		if reached := n.addReached(snap); reached != nil && change.KeepRollouts {
			changes = append(changes, reached)
		}
	}

	slices.SortStableFunc(changes, func(x, y *catalogv1.TakeBack) int { return cmp.Compare(x.Record.Revision, y.Record.Revision) })
	return changes, undecided
}

// decideRef returns the change for one ref, or nil. open is set if a person must act although the change lists no candidates.
func (r Records) decideRef(snap *catalog.Snapshot, tree Tree, n *newest) (change *catalogv1.TakeBack, open *treev1.NewerRef) {
	ref := catalog.RefOf(n.record)
	restored, _ := snap.Get(ref)
	shown, isComplete := n.shown(restored, n.subscribers(tree))
	backupAgrees := hasSameRollout(restored, n.record) && !differs(restored, shown)

	switch {
	case len(shown) == 1 && isComplete:
		// All groups have one image.
		pushedTo := n.pushedTo(restored, tree.Groups, tree.Headquarters)
		change = n.takeBack(recovery.HistoryOf(snap), shown[0].GetDigest(), pushedTo)
		hasRollout := snap.Rollout(recovery.LastRollout(restored).GetRollout()) != nil
		change.KeepRollouts = hasRollout && backupAgrees
		return change, nil

	case backupAgrees:
		// The backup gives each group that has answered what it shows.
		return n.addReached(snap), nil

	case n.continuesRollout(snap, shown):
		// The restored rollout decides, once a person resumes it or rolls it back.
		open = &treev1.NewerRef{Ref: ref.String(), Images: shown, Rollout: snap.ActiveRollout(ref).GetId()}
		return n.addReached(snap), open

	case n.canBeUndecided(snap):
		if !isComplete {
			shown = append(shown, r.earlierImages(snap, n)...)
		}
		return n.keepUndecided(n.candidates(nil, shown), lastPush(n.record, tree.Headquarters)), nil
	}
	return nil, &treev1.NewerRef{Ref: ref.String(), Images: shown}
}

// takeBack returns the change that gives all groups one image of the record.
func (n *newest) takeBack(history recovery.History, digest string, pushedTo []string) *catalogv1.TakeBack {
	decided := n.decision(digest)
	if earlier := recovery.Find(n.record.GetLifecycle().GetDecisions(), digest); earlier != nil &&
		history.Compare(earlier, decided) < 0 {
		decided = earlier // the record comes from another restore
	}
	return &catalogv1.TakeBack{Record: flatten(n.record, digest, pushedTo), Decided: decided}
}

// decision dates an image just before the record. An unknown group may have got another image from this very record, and
// then keeps that.
func (n *newest) decision(digest string) *catalogv1.Decision {
	return &catalogv1.Decision{Digest: digest, Epoch: ChangeOf(n.record).Epoch, Revision: n.record.GetRevision() - 1}
}

// laterDecision is like decision, but returns that of the current record if it is later. Another child may have returned a
// later record, or a person may have chosen the image again.
func (n *newest) laterDecision(history recovery.History, current *catalogv1.Record, digest string) *catalogv1.Decision {
	decisions := []*catalogv1.Decision{n.decision(digest), history.DecisionFor(current, digest)}
	return slices.MaxFunc(decisions, history.Compare)
}

func (r Records) bringsPurged(snap *catalog.Snapshot, n *newest, change *catalogv1.TakeBack) bool {
	missesPurge := func(image catalog.Target) bool { return r.missesPurge(snap, n, image.Descriptor.GetDigest()) }
	return slices.ContainsFunc(catalog.Content(change.Record), missesPurge)
}

// earlierImages returns the images that a record has, or had, for some groups below headquarters. The result names no
// groups. One that has not answered may still show such an image. If the record lost it, a purge that waits for the record would
// take that group's tag before a person has chosen another image.
func (r Records) earlierImages(snap *catalog.Snapshot, n *newest) (images []*treev1.ShownImage) {
	digests := []string{catalog.TagDigest(n.record)}
	for _, release := range n.record.GetReleases() {
		if release.GetRollout() != "" {
			digests = append(digests, release.GetTarget().GetDigest())
		}
	}

	// The base of the restored record stays anyway.
	restored, _ := snap.Get(catalog.RefOf(n.record))
	for _, digest := range digests {
		if digest != "" && digest != catalog.TagDigest(restored) && !r.missesPurge(snap, n, digest) {
			images = append(images, &treev1.ShownImage{Digest: digest})
		}
	}
	return images
}

// missesPurge reports whether a record may have a purged image only because its children have not heard of the purge.
// Otherwise its tag has kept the image from the purge, or the image was pushed again.
func (r Records) missesPurge(snap *catalog.Snapshot, n *newest, digest string) bool {
	repo := n.record.GetRepository()
	history := recovery.HistoryOf(snap)
	if !snap.Purged(repo, digest) {
		return false
	}

	purge, _ := snap.Get(catalog.PinRef(repo, digest))
	knowsPurge := func(child string) bool { return history.Compare(r.reached[child], history.DecisionFor(purge, "")) > 0 }
	return !slices.ContainsFunc(n.children, knowsPurge)
}

// pushedTo returns the groups that show the staged push of the record, sorted. That is headquarters, but a pin also has the
// groups to which its image was promoted. Without an answer for a group, the backup counts.
func (n *newest) pushedTo(restored *catalogv1.Record, groups []*catalogv1.Group, headquarters string) []string {
	paths := []string{headquarters}
	for _, g := range groups {
		rec := cmp.Or(n.formOf(g.GetPath()), restored)
		if catalog.IsPin(rec) && catalog.ShownBy(rec, g.GetPath()) != "" {
			paths = append(paths, g.GetPath())
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// formOf returns the form of the record that can name a group, or nil if no child has returned that.
func (n *newest) formOf(group string) *catalogv1.Record {
	for child := group; child != ""; child = grouppath.Parent(child) {
		if rec := n.byChild[child]; rec != nil {
			return rec
		}
	}
	return nil
}

// isSettled reports whether headquarters has repeated the purge in a returned record, or has a later decision.
func isSettled(history recovery.History, restored, returned *catalogv1.Record) bool {
	if restored == nil {
		return false
	}
	if catalog.IsPurge(restored) && catalog.Tombstone(returned) && !isEndOfPurge(returned) {
		return true
	}
	return history.Compare(lastDecision(history, restored), ChangeOf(returned)) > 0
}

// lastDecision returns when the image of a record's last rollout was chosen, or else its base.
func lastDecision(history recovery.History, rec *catalogv1.Record) *catalogv1.Decision {
	if l := recovery.LastRollout(rec); l != nil {
		return history.DecisionFor(rec, l.GetTarget().GetDigest())
	}
	return history.DecisionFor(rec, catalog.TagDigest(rec))
}

// shown returns the images that the record gives to the groups. complete is false if that is not known for some group.
func (n *newest) shown(restored *catalogv1.Record, groups []*catalogv1.Group) (images []*treev1.ShownImage, complete bool) {
	if recovery.LastRollout(n.record) == nil {
		return []*treev1.ShownImage{{Digest: catalog.TagDigest(n.record)}}, true
	}

	byDigest := map[string][]string{}
	complete = true
	for _, g := range groups {
		digest, known := n.shownBy(restored, g.GetPath())
		if known {
			byDigest[digest] = append(byDigest[digest], g.GetPath())
		}
		complete = complete && known
	}
	for _, digest := range slices.Sorted(maps.Keys(byDigest)) {
		images = append(images, &treev1.ShownImage{Digest: digest, Groups: byDigest[digest]})
	}
	return images, complete && len(images) > 0
}

// shownBy returns the image of one group. Without an answer for it, that is known only if the record's last rollout had
// reached the group before the backup and is not going back, or if that rollout changes no image.
func (n *newest) shownBy(restored *catalogv1.Record, group string) (digest string, known bool) {
	if rec := n.formOf(group); rec != nil {
		return catalog.ShownBy(rec, group), !recovery.IsUnknownAt(rec, group)
	}
	top := recovery.LastRollout(n.record)
	if base := catalog.TagDigest(n.record); base == catalog.ShownBy(restored, group) && hasOnlyImage(n.record, base) {
		return base, true // such a rollout still makes the tag live, which the backup does not know
	}
	hadReached := isNamedBy(restored, top.GetRollout(), group)
	return top.GetTarget().GetDigest(), hadReached && len(top.GetGroups()) > 0
}

// isNamedBy reports whether the release of a rollout in a record names a group.
func isNamedBy(rec *catalogv1.Record, rollout, group string) bool {
	return slices.ContainsFunc(rec.GetReleases(), func(l *catalogv1.Release) bool {
		return l.GetRollout() == rollout && slices.Contains(l.GetGroups(), group)
	})
}

// hasSameRollout reports whether two records end with the same rollout. Otherwise a group that has not answered may
// have got an image from the returned record that the restored one does not give it.
func hasSameRollout(restored, returned *catalogv1.Record) bool {
	return recovery.LastRollout(restored).GetRollout() == recovery.LastRollout(returned).GetRollout()
}

// hasOnlyImage reports whether the base and all releases of a record have one digest.
func hasOnlyImage(rec *catalogv1.Record, digest string) bool {
	isOther := func(l *catalogv1.Release) bool { return l.GetTarget().GetDigest() != digest }
	return digest != "" && !slices.ContainsFunc(rec.GetReleases(), isOther)
}

// differs reports whether a restored record gives some group another image than it shows.
func differs(restored *catalogv1.Record, shown []*treev1.ShownImage) bool {
	for _, image := range shown {
		for _, group := range image.GetGroups() {
			if catalog.ShownBy(restored, group) != image.GetDigest() {
				return true
			}
		}
	}
	return false
}

// flatten returns a record whose base is the image with a digest. Of its releases, only a later staged push stays.
func flatten(rec *catalogv1.Record, digest string, pushedTo []string) *catalogv1.Record {
	out := proto.CloneOf(rec)
	out.Releases = nil
	out.Signature = nil
	out.Deleted = digest == ""

	if image := imageOf(rec, digest); image.Descriptor != nil {
		out.Target = image.Descriptor
		out.Referrers = image.Referrers
	}
	if out.Lifecycle != nil && recovery.LastRollout(rec) != nil && digest != "" {
		out.Lifecycle.PromotedForAllAt = out.Lifecycle.PromotedAt
		out.Lifecycle.ExpiredAt = nil
	}
	for i, l := range rec.GetReleases() {
		// A rollout that has brought the image to all groups has also replaced the earlier pushes at headquarters.
		replaced := slices.ContainsFunc(rec.GetReleases()[i:], func(l *catalogv1.Release) bool {
			return l.GetTarget().GetDigest() == digest
		})
		if l.GetRollout() == "" && !replaced {
			out.Releases = []*catalogv1.Release{{Target: l.Target, Referrers: l.Referrers, Groups: pushedTo}}
		}
	}
	return out
}

// Adopted returns a record from the catalog of a group below, as headquarters stores it. Headquarters shows what that group
// has released. The releases lack the other groups, so their sites must keep what they have.
func Adopted(rec *catalogv1.Record, headquarters string) *catalogv1.Record {
	if len(rec.GetReleases()) == 0 {
		return rec
	}
	rec = proto.CloneOf(rec)
	decisions := []*catalogv1.Decision{{Digest: catalog.TagDigest(rec)}}
	for _, l := range rec.Releases {
		if l.Rollout == "" || len(l.Groups) > 0 {
			l.Groups = slices.Compact(slices.Sorted(slices.Values(append(l.Groups, headquarters))))
		}
		if recovery.Find(decisions, l.Target.GetDigest()) == nil {
			decisions = append(decisions, &catalogv1.Decision{Digest: l.Target.GetDigest()})
		}
	}
	if recovery.LastRollout(rec) != nil {
		rec.Lifecycle = cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{})
		rec.Lifecycle.Decisions = decisions
	}
	return rec
}

// NamesGroups reports whether the releases of a record name groups below headquarters, or may do so.
func NamesGroups(rec *catalogv1.Record) bool {
	isStagedPin := catalog.IsPin(rec) && len(rec.GetReleases()) > 0
	return isStagedPin || recovery.LastRollout(rec) != nil
}

// SuggestsPolicy reports whether a record was staged or promoted, so that its repository may have had a policy.
func SuggestsPolicy(rec *catalogv1.Record) bool {
	return len(rec.GetReleases()) > 0 || rec.GetLifecycle().GetPromotedAt() != nil
}
