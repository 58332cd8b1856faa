package catalog

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A group that keeps only some tags (see kept.go) and has no groups below it has a partial catalog. It stores only the
// records that it needs in order to compute its kept tags: see neededRecords. Its parent sends it all changes, and also
// older records when they become needed. The group later sheds (drops) the records that it no longer needs.
//
// For example, a group with keep: 2 needs the tags 9 and 8 of a repository. When 10 is pushed, it sheds 8. If 10 is
// then deleted, the parent sends the record of 8 again, together with the tombstone that marks 10 as deleted.
//
// A catalogv1.Partial describes such a catalog: the group's path, its subscribe.keep (Keep) and subscribe.tags (Tags),
// and whether it also keeps the live images (Live). The description is a part of the scope hash (Position.Scope), which
// otherwise identifies only the subscribed repositories. So a new description causes a resync.
//
// The group calls WantedPartial, GrantedPartial and Needless. Its parent uses View.Partial and partialUpdate. "Resyncs
// and partial catalogs" in DESIGN.md has the model.

// Partial returns the description of the records that this partial catalog has received. It returns nil if the
// catalog has all records in its scope.
func (s *Snapshot) Partial() *catalogv1.Partial { return s.partial }

// ResyncedAt returns the revision at which the last resync ended. A partial catalog has not seen all changes
// before that revision. The value is not saved, so it is 0 if no resync has ended since the catalog was read
// from a snapshot.
func (s *Snapshot) ResyncedAt() uint64 { return s.resyncedAt }

// WantedPartial returns the description of the partial catalog that is enough for this group, given its path
// and its subscription. It returns nil if the group needs all records.
func (s *Snapshot) WantedPartial(group string, sub *catalogv1.Subscription) *catalogv1.Partial {
	if s.isHeadquarters || s.groupLevel < feature.Lifecycle {
		return nil
	}

	keepsAllTags := sub.GetKeep() == 0 && sub.GetTags() == nil
	hasGroupsBelow := s.groups.Len() > 0
	if hasGroupsBelow || keepsAllTags {
		return nil
	}

	live := s.groupLevel >= feature.LiveImages && sub.GetKeep() > 0
	return &catalogv1.Partial{Group: group, Keep: sub.GetKeep(), Tags: sub.GetTags(), Live: live}
}

// GrantedPartial returns the description of the partial catalog that an import belongs to. asked is the
// description that the group has asked for. The result equals asked, unless the parent is older and has
// ignored the field Live. The scope hash in the import shows whether that has happened.
func GrantedPartial(asked *catalogv1.Partial, im *catalogv1.Import) *catalogv1.Partial {
	if !asked.GetLive() {
		return asked
	}
	// Compute the hash that a parent sends if it honours Live.
	askedHash := partialHash(scopeHash(noParentHash, im.GetDemand()), asked)
	if im.GetPosition().GetScope() == askedHash {
		return asked
	}

	granted := proto.CloneOf(asked)
	granted.Live = false
	return granted
}

// mayLackKeptTags reports whether the group's settings now ask for tags that its partial catalog may lack,
// because it was received for another filter, or for fewer images.
func (s *Snapshot) mayLackKeptTags() bool {
	if s.partial == nil {
		return false
	}
	if !proto.Equal(s.partial.Tags, s.KeepRule().GetTags()) {
		return true
	}

	received := s.partial.Keep
	wanted := s.Keep()
	if received == keepAll {
		return false
	}
	return wanted == keepAll || wanted > received
}

// KeptUnder returns the set of refs that a group with the partial catalog p keeps. If p is nil, the set has
// all refs.
func (s *Snapshot) KeptUnder(p *catalogv1.Partial) *Newest {
	if p == nil {
		return s.Newest(keepAll)
	}
	return s.Newest(p.Keep).For(p.Group).Under(&catalogv1.KeepRule{Tags: p.Tags, Live: p.Live})
}

// Partial converts a view from [Snapshot.Offer] to the view of a child with the partial catalog p. It returns
// the view unchanged if p is nil, or if the parent may itself lack records of the view's repositories. The
// child then gets a full catalog.
func (v View) Partial(p *catalogv1.Partial) View {
	if v.isExact && p != nil {
		v.partial = p
		v.hash = partialHash(v.hash, p)
	}
	return v
}

// IsPartial reports whether the view is for a child with a partial catalog.
func (v View) IsPartial() bool { return v.partial != nil }

// partialHash returns the scope hash of a partial catalog, given the hash of its scope alone. An older parent
// does not support partial catalogs, so it computes another hash, and sends all records.
func partialHash(hashOfScope string, p *catalogv1.Partial) string {
	if p == nil {
		return hashOfScope
	}

	lists := [][]string{{"fanout partial", hashOfScope, p.Group}, p.Tags.GetInclude(), p.Tags.GetExclude()}
	for _, r := range p.Tags.GetRules() {
		lists = append(lists, r.GetRepositories(), r.GetInclude(), r.GetExclude())
	}
	if p.Live {
		lists = append(lists, []string{"live"})
	}

	e := encoder{}
	e.number(uint64(p.Keep))
	for _, list := range lists {
		e.number(uint64(len(list)))
		for _, text := range list {
			e.text(text)
		}
	}
	sum := sha256.Sum256(e.Bytes())
	return hex.EncodeToString(sum[:])
}

// ValidatePartial checks the description of a partial catalog that another group has sent. A nil description
// is valid.
func ValidatePartial(p *catalogv1.Partial) error {
	// Do not return the result directly, since an error that contains a nil *Refusal is not nil.
	if err := validatePartial(p); err != nil {
		return err
	}
	return nil
}

func validatePartial(p *catalogv1.Partial) *Refusal {
	if size := proto.Size(p.GetTags()); size > 2*tagfilter.MaxBytes {
		return refuse(ErrInvalid, "a filter of tags with %d bytes", size)
	}
	return validateText(p.GetGroup())
}

// recordsUpToPosition returns the records of a repository, except those with a higher revision than the
// snapshot's position.
func (s *Snapshot) recordsUpToPosition(repo string) []*catalogv1.Record {
	isAhead := func(rec *catalogv1.Record) bool { return rec.Revision > s.position.Revision }
	return slices.DeleteFunc(slices.Collect(s.Repository(repo)), isAhead)
}

// neededRecords returns the records that a partial catalog must have, given the records of one repository.
// These are the kept records, the purges, that of upgrades, and those that decide whether another is kept. Dropping
// any of the other records changes neither the needed records nor the kept tags. So the group and its parent get
// the same result, although the parent has more records.
//
// A filter of tags has two interpretations. Older agents (tagfilter.ForShort) don't treat a long tag such as
// 1.2.3.4 as a version number, and current agents (tagfilter.For) do. The result includes the records that
// either of them needs.
func (s *Snapshot) neededRecords(p *catalogv1.Partial, records []*catalogv1.Record) []*catalogv1.Record {
	forOlderAgents := s.neededByOlderAgents(p, records)
	isLongVersion := func(rec *catalogv1.Record) bool { return tagfilter.IsLongVersion(rec.Tag) }
	if p.Tags == nil || !slices.ContainsFunc(records, isLongVersion) {
		return forOlderAgents // The two interpretations agree.
	}

	// Return the union of both results, in the order of records.
	forCurrentAgents := s.neededWith(tagfilter.For, p, records)
	isNeeded := revisionsOf(append(forOlderAgents, forCurrentAgents...))
	return slices.DeleteFunc(slices.Clone(records), func(rec *catalogv1.Record) bool { return !isNeeded[rec.Revision] })
}

// neededByOlderAgents is neededRecords for the older interpretation of the filter of tags alone.
func (s *Snapshot) neededByOlderAgents(p *catalogv1.Partial, records []*catalogv1.Record) []*catalogv1.Record {
	return s.neededWith(tagfilter.ForShort, p, records)
}

func revisionsOf(records []*catalogv1.Record) map[uint64]bool {
	revisions := map[uint64]bool{}
	for _, rec := range records {
		revisions[rec.Revision] = true
	}
	return revisions
}

// neededWith computes neededRecords for one interpretation of the filter of tags. selectorFor is tagfilter.For
// or tagfilter.ForShort.
func (s *Snapshot) neededWith(
	selectorFor func(*catalogv1.TagFilter, string) func(string) bool, p *catalogv1.Partial, records []*catalogv1.Record,
) (list []*catalogv1.Record) {
	if len(records) == 0 {
		return nil
	}

	// Placeholders are staged tags that are not kept, but still count against the limit.
	excluded := map[string]bool{}
	var placeholders []string
	selects := selectorFor(p.Tags, records[0].Repository)
	if selects != nil || p.Keep != keepAll {
		excluded, placeholders = s.KeptUnder(p).excludedAmong(records, selects)
	}

	isDeciding := decidingPredicate(records, excluded)
	for _, rec := range records {
		isKept := !Tombstone(rec) && !excluded[rec.Tag]
		isAlwaysNeeded := IsPurge(rec) || RefOf(rec) == upgradeRef
		if isKept || isAlwaysNeeded || slices.Contains(placeholders, rec.Tag) || isDeciding(rec) {
			list = append(list, rec)
		}
	}
	return list
}

// decidingPredicate returns a function that reports whether a record is needed because it affects which
// signatures are kept, or whether a purge applies. records are the records of a repository, and excluded
// contains the tags that are not kept.
//
// These decisions depend on a few images, and every record that mentions one of them is needed.
func decidingPredicate(records []*catalogv1.Record, excluded map[string]bool) func(*catalogv1.Record) bool {
	signatures, images := splitSignatures(records)
	deciding := map[string]bool{} // by short digest
	addPurgedImages(deciding, records)
	addUnlistedIndexes(deciding, images, excluded)
	facts := &imageFacts{}
	if len(signatures) > 0 {
		facts = newImageFacts(images, excluded)
		addRecentlySigned(deciding, signatures, facts)
	}

	lastPushed := lastPushedRecord(images, excluded)
	isDeciding := func(digest string) bool { return deciding[digest] }
	return func(rec *catalogv1.Record) bool {
		if rec == lastPushed {
			return true // Its time determines which signatures are recent: see earlyCutoff.
		}
		return len(deciding) > 0 && slices.ContainsFunc(facts.mentionedBy(rec), isDeciding)
	}
}

// addPurgedImages adds the purged images to deciding. An older headquarters does not mark the purges that
// another record suspends, so a site needs that record.
func addPurgedImages(deciding map[string]bool, records []*catalogv1.Record) {
	for _, rec := range records {
		for _, d := range rec.GetLifecycle().GetPurged() {
			deciding[shortDigest(d)] = true
		}
	}
}

// addUnlistedIndexes adds each kept image index to deciding whose own record does not list its children. Another
// record may list them.
func addUnlistedIndexes(deciding map[string]bool, images []*catalogv1.Record, excluded map[string]bool) {
	for _, rec := range images {
		if excluded[rec.Tag] {
			continue
		}
		for _, c := range Content(rec) {
			digest := shortDigest(c.Descriptor.GetDigest())
			listsChildren := func(x *catalogv1.Index) bool { return x.GetDigest() == digest }
			if isIndex(c.Descriptor) && !slices.ContainsFunc(rec.GetLifecycle().GetIndexes(), listsChildren) {
				deciding[digest] = true
			}
		}
	}
}

// addRecentlySigned adds the images of recent signatures to deciding. Such a signature is kept if it was pushed
// before the tag of its image, and only the records of that image show whether it was. If the children of a kept
// index are not known, any signature may belong to one of them, so it adds all signed images.
func addRecentlySigned(deciding map[string]bool, signatures []*catalogv1.Record, facts *imageFacts) {
	cutoff := facts.earlyCutoff(bySubject(signatures))
	for _, rec := range signatures {
		isRecent := !pushedAt(rec).Before(cutoff)
		if isRecent || facts.hasUnknownChildren {
			deciding[shortDigest(SignedDigest(rec.Tag))] = true
		}
	}
}

// lastPushedRecord returns the record that was pushed last, or nil if all are tombstones. Of records with equal times,
// it prefers one that is not excluded, since the catalog needs that record anyway.
func lastPushedRecord(images []*catalogv1.Record, excluded map[string]bool) (last *catalogv1.Record) {
	for _, rec := range images {
		at := pushedAt(rec)
		switch {
		case Tombstone(rec):
			// Skip it.
		case last == nil || at.After(pushedAt(last)):
			last = rec
		case at.Equal(pushedAt(last)) && !excluded[rec.Tag]:
			last = rec
		}
	}
	return last
}

// mentionedBy returns the short digests that a record refers to: its current and earlier images, the image
// that it signs, the children of its indexes, and its referrers.
func (f *imageFacts) mentionedBy(rec *catalogv1.Record) (digests []string) {
	for _, d := range append(knownDigests(rec), SignedDigest(rec.Tag)) {
		digests = append(digests, shortDigest(d))
	}
	for _, index := range rec.GetLifecycle().GetIndexes() {
		digests = append(digests, index.GetChildren()...)
	}
	for _, c := range Content(rec) {
		digests = append(digests, f.children[shortDigest(c.Descriptor.GetDigest())]...)
		for _, r := range c.Referrers {
			digests = append(digests, shortDigest(r.GetDigest()))
		}
	}
	return digests
}

// neededPredicate returns a function that reports whether a partial catalog at this snapshot's position needs
// a record of a repository, and therefore has it.
func (s *Snapshot) neededPredicate(p *catalogv1.Partial, repo string) func(*catalogv1.Record) bool {
	revisions := revisionsOf(s.neededRecords(p, s.recordsUpToPosition(repo)))
	return func(rec *catalogv1.Record) bool { return revisions[rec.Revision] }
}

// alwaysNeededPredicate returns a function that reports whether a partial catalog needs a record of a
// repository, regardless of the other records in it.
func alwaysNeededPredicate(p *catalogv1.Partial, repo string) func(*catalogv1.Record) bool {
	selects := tagfilter.ForShort(p.Tags, repo)
	return func(rec *catalogv1.Record) bool {
		if IsPurge(rec) || IsPin(rec) {
			return true
		}
		// With a limit, newer images can replace any other record, so no such record is always needed. Neither
		// is a tombstone.
		if p.Keep != keepAll || Tombstone(rec) {
			return false
		}
		if selects == nil {
			return true
		}
		return IsRelease(rec.Tag) && selects(rec.Tag)
	}
}

// changedRepositories returns the repositories of the view that have changed after a revision.
func (v View) changedRepositories(after uint64) map[string]bool {
	repos := map[string]bool{}
	for p := range afterRevision(v.snap.records.byRevision, after) {
		if p.revision() > v.snap.position.Revision {
			continue
		}
		repo := p.ref().Repository
		if v.matchesAll || MatchScope(v.scope, repo) {
			repos[repo] = true
		}
	}
	return repos
}

// partialUpdate returns the records that bring a child's partial catalog up to the position of this view, in
// revision order. lastView is an earlier view for the same child, or the zero View.
//
// The records are all changes since childRevision, and the older records that the child needs because of them.
// The child must import them in one message. partialUpdate calls fits for one record after another, to ask whether
// the message has room for it. If one does not fit, ok is false, and the child needs a resync instead.
func (v View) partialUpdate(
	lastView View, childRevision uint64, fits func(*catalogv1.Record) bool,
) (records []*catalogv1.Record, ok bool) {
	for rec := range v.Since(childRevision) {
		records = append(records, rec)
		if !fits(rec) {
			return nil, false
		}
	}

	for repo := range v.changedRepositories(childRevision) {
		// If lastView is the view that the child has, it shows exactly which older records the child has.
		// Otherwise only the records that are always needed are certain to be there.
		childHas := alwaysNeededPredicate(v.partial, repo)
		if lastView.hash == v.hash && lastView.snap.position.Revision == childRevision {
			childHas = lastView.snap.neededPredicate(v.partial, repo)
		}

		for _, rec := range v.snap.neededRecords(v.partial, v.snap.recordsUpToPosition(repo)) {
			if rec.Revision > childRevision || childHas(rec) {
				continue
			}
			records = append(records, Within(rec, v.group))
			if !fits(rec) {
				return nil, false
			}
		}
	}

	slices.SortFunc(records, func(a, b *catalogv1.Record) int { return cmp.Compare(a.Revision, b.Revision) })
	return records, true
}

// Needless returns the revisions of the records in a repository that this partial catalog can shed. Tombstones are
// never shed. seenRevision is the revision on which the caller bases its decision.
//
// The result is nil in three cases: the repository has changed after seenRevision, a resync is in progress, or the
// catalog is not partial.
func (s *Snapshot) Needless(repo string, seenRevision uint64) (revisions []uint64) {
	return s.needless(repo, seenRevision, s.neededRecords)
}

// needless implements Needless. needed is the function that determines the needed records.
func (s *Snapshot) needless(
	repo string, seenRevision uint64, needed func(*catalogv1.Partial, []*catalogv1.Record) []*catalogv1.Record,
) (revisions []uint64) {
	isResyncing := s.resyncID != ""
	if s.partial == nil || isResyncing {
		return nil
	}
	for _, revision := range s.Refs(repo) {
		if revision > min(seenRevision, s.position.Revision) {
			return nil
		}
	}

	needs := revisionsOf(needed(s.partial, s.recordsUpToPosition(repo)))
	for rec := range s.Repository(repo) {
		if !Tombstone(rec) && !needs[rec.Revision] {
			revisions = append(revisions, rec.Revision)
		}
	}
	return revisions
}

// shed drops the requested records from a partial catalog, and returns their refs. It checks again that they
// are not needed, since an import may have arrived after the leader chose them.
func (m *Machine) shed(request *catalogv1.Shed) ([]Ref, *Refusal) {
	// The snapshot can share the machine's trees, since nothing changes until all records are checked.
	snap := &Snapshot{state: m.state}

	revisions := slices.Sorted(slices.Values(request.GetRevisions()))
	needless := map[string][]uint64{} // caches the sorted revisions that each repository can shed
	var refs []Ref
	for _, revision := range slices.Compact(revisions) {
		rec := snap.At(revision)
		if rec == nil {
			continue
		}
		list, ok := needless[rec.Repository]
		if !ok {
			// Members of all versions must drop the same records, so the interpretation of older agents applies.
			list = snap.needless(rec.Repository, request.GetSeen(), snap.neededByOlderAgents)
			slices.Sort(list)
			needless[rec.Repository] = list
		}
		if _, isNeedless := slices.BinarySearch(list, revision); isNeedless {
			refs = append(refs, RefOf(rec))
		}
	}
	if len(refs) == 0 {
		return nil, refuse(ErrUnchanged, "the catalog needs all of these records")
	}

	for _, ref := range refs {
		m.records.drop(ref)
	}
	return refs, nil
}
