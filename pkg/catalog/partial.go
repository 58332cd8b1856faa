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

// A group that keeps only some tags, and has no groups below it, holds only the records that it needs. DESIGN.md has
// the model.

// Partial returns what a partial catalog was received for; nil if the catalog has all records in its scope.
func (s *Snapshot) Partial() *catalogv1.Partial { return s.partial }

// ResyncedAt returns the revision at which the last resync ended. A partial catalog has not seen all changes before it. It
// is 0 if that was before the catalog was last read from a snapshot.
func (s *Snapshot) ResyncedAt() uint64 { return s.resyncedAt }

// WantedPartial returns the partial catalog that is enough for this group with a subscription; nil if it needs all
// records.
func (s *Snapshot) WantedPartial(group string, sub *catalogv1.Subscription) *catalogv1.Partial {
	if s.isHeadquarters || s.groupLevel < feature.Lifecycle || s.groups.Len() > 0 || sub.GetKeep() == 0 && sub.GetTags() == nil {
		return nil
	}
	live := s.groupLevel >= feature.LiveImages && sub.GetKeep() > 0
	return &catalogv1.Partial{Group: group, Keep: sub.GetKeep(), Tags: sub.GetTags(), Live: live}
}

// GrantedPartial returns the partial catalog that an import belongs to, given the one that the group has asked for. An
// older parent ignores the field live, and the hash of its scope shows that.
func GrantedPartial(asked *catalogv1.Partial, im *catalogv1.Import) *catalogv1.Partial {
	if !asked.GetLive() || im.GetPosition().GetScope() == partialHash(scopeHash("", im.GetDemand()), asked) {
		return asked
	}
	granted := proto.CloneOf(asked)
	granted.Live = false
	return granted
}

// mayLackKeptTags reports whether the group's settings ask for tags that its partial catalog may lack.
func (s *Snapshot) mayLackKeptTags() bool {
	p, keep := s.partial, s.Keep()
	return p != nil && (!proto.Equal(p.Tags, s.KeepRule().GetTags()) || p.Keep != 0 && (keep == 0 || keep > p.Keep))
}

// KeptUnder returns the refs that a group with a partial catalog keeps; all refs if p is nil.
func (s *Snapshot) KeptUnder(p *catalogv1.Partial) *Newest {
	if p == nil {
		return s.Newest(0)
	}
	return s.Newest(p.Keep).For(p.Group).Under(&catalogv1.KeepRule{Tags: p.Tags, Live: p.Live})
}

// Partial makes a view from [Snapshot.Offer] that of a child with a partial catalog, if p is not nil. The child gets a
// full one if this group may lack records of the scope.
func (v View) Partial(p *catalogv1.Partial) View {
	if v.exact && p != nil {
		v.partial = p
		v.hash = partialHash(v.hash, p)
	}
	return v
}

// IsPartial reports whether the view is that of a child with a partial catalog.
func (v View) IsPartial() bool { return v.partial != nil }

// partialHash returns the hash of the scope of a partial catalog. An older parent has another, and sends everything.
func partialHash(scope string, p *catalogv1.Partial) string {
	if p == nil {
		return scope
	}
	e := encoder{}
	lists := [][]string{{"fanout partial", scope, p.Group}, p.Tags.GetInclude(), p.Tags.GetExclude()}
	for _, r := range p.Tags.GetRules() {
		lists = append(lists, r.GetRepositories(), r.GetInclude(), r.GetExclude())
	}
	if p.Live {
		lists = append(lists, []string{"live"})
	}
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

// ValidatePartial checks the description of a partial catalog from outside. It may be nil.
func ValidatePartial(p *catalogv1.Partial) error {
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

// recordsIn returns the records of a repository up to the position.
func (s *Snapshot) recordsIn(repo string) []*catalogv1.Record {
	return slices.DeleteFunc(slices.Collect(s.Repository(repo)),
		func(rec *catalogv1.Record) bool { return rec.Revision > s.position.Revision })
}

// neededRecords returns those of the records of a repository that a partial catalog must have: the kept ones, the purges, and
// those that decide whether another record is kept. Any set of the records that includes these gives the same result,
// and the same answer to whether one of them is kept. They include what an older member needs, whose ranges ignore long
// versions.
func (s *Snapshot) neededRecords(p *catalogv1.Partial, records []*catalogv1.Record) []*catalogv1.Record {
	list := s.neededWith(tagfilter.ForShort, p, records)
	if p.Tags == nil || !slices.ContainsFunc(records, func(rec *catalogv1.Record) bool { return tagfilter.IsLong(rec.Tag) }) {
		return list
	}
	isNeeded := revisionsOf(append(list, s.neededWith(tagfilter.For, p, records)...))
	return slices.DeleteFunc(slices.Clone(records), func(rec *catalogv1.Record) bool { return !isNeeded[rec.Revision] })
}

func revisionsOf(records []*catalogv1.Record) map[uint64]bool {
	revisions := map[uint64]bool{}
	for _, rec := range records {
		revisions[rec.Revision] = true
	}
	return revisions
}

// neededWith is needed for one way to read the filter.
func (s *Snapshot) neededWith(
	selectorFor func(*catalogv1.TagFilter, string) func(string) bool, p *catalogv1.Partial, records []*catalogv1.Record,
) (list []*catalogv1.Record) {
	if len(records) == 0 {
		return nil
	}
	excluded := map[string]bool{}
	placeholders := []string(nil)
	if selects := selectorFor(p.Tags, records[0].Repository); selects != nil || p.Keep > 0 {
		excluded, placeholders = s.KeptUnder(p).excludedAmong(records, selects)
	}
	isDeciding := decidingPredicate(records, excluded)
	for _, rec := range records {
		if !Tombstone(rec) && !excluded[rec.Tag] || IsPurge(rec) || slices.Contains(placeholders, rec.Tag) || isDeciding(rec) {
			list = append(list, rec)
		}
	}
	return list
}

// decidingPredicate returns a function that reports whether a record decides about signatures or purges. The last signatures of
// a repository may be early ones. So they stay, with all that is known of their images, and so does the last push.
// Together they say which signatures are the last.
func decidingPredicate(records []*catalogv1.Record, excluded map[string]bool) func(*catalogv1.Record) bool {
	signatures, images := splitSignatures(records)
	var lastPushed *catalogv1.Record
	relevant := map[string]bool{} // short digests
	for _, rec := range records {
		for _, d := range rec.GetLifecycle().GetPurged() { // a record that has the image suspends the purge
			relevant[shortDigest(d)] = true
		}
	}
	for _, rec := range images {
		if at := pushedAt(rec); !Tombstone(rec) && (lastPushed == nil || at.After(pushedAt(lastPushed)) ||
			at.Equal(pushedAt(lastPushed)) && !excluded[rec.Tag]) { // of equal times, one that is needed anyway
			lastPushed = rec
		}
		if excluded[rec.Tag] {
			continue
		}
		for _, c := range Content(rec) { // another record may list the children of an index
			digest := shortDigest(c.Descriptor.GetDigest())
			describesIndex := func(x *catalogv1.Index) bool { return x.GetDigest() == digest }
			if isIndex(c.Descriptor) && !slices.ContainsFunc(rec.GetLifecycle().GetIndexes(), describesIndex) {
				relevant[digest] = true
			}
		}
	}
	facts := &imageFacts{}
	if len(signatures) > 0 {
		facts = newImageFacts(images, excluded)
	}
	cutoff := facts.earlyCutoff(bySubject(signatures))
	for _, rec := range signatures {
		if facts.hasUnknownChildren || !pushedAt(rec).Before(cutoff) {
			relevant[shortDigest(SignedDigest(rec.Tag))] = true
		}
	}
	return func(rec *catalogv1.Record) bool {
		return rec == lastPushed || len(relevant) > 0 && slices.ContainsFunc(facts.mentionedBy(rec), func(d string) bool { return relevant[d] })
	}
}

// mentionedBy returns the short digests about which a record says something.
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

// neededPredicate returns a function that reports whether a partial catalog at this snapshot's position has a record.
func (s *Snapshot) neededPredicate(p *catalogv1.Partial, repo string) func(*catalogv1.Record) bool {
	revisions := revisionsOf(s.neededRecords(p, s.recordsIn(repo)))
	return func(rec *catalogv1.Record) bool { return revisions[rec.Revision] }
}

// alwaysNeededPredicate returns a function that reports whether a record is needed, whatever else its repository has.
func alwaysNeededPredicate(p *catalogv1.Partial, repo string) func(*catalogv1.Record) bool {
	selects := tagfilter.ForShort(p.Tags, repo)
	return func(rec *catalogv1.Record) bool {
		return IsPurge(rec) || IsPin(rec) || p.Keep == 0 && !Tombstone(rec) &&
			(selects == nil || IsRelease(rec.Tag) && selects(rec.Tag))
	}
}

// changedRepositories returns the repositories of the view that have changed after a revision.
func (v View) changedRepositories(after uint64) map[string]bool {
	repos := map[string]bool{}
	for p := range afterRevision(v.snap.records.byRevision, after) {
		if repo := p.ref().Repository; p.revision() <= v.snap.position.Revision && (v.all || MatchScope(v.scope, repo)) {
			repos[repo] = true
		}
	}
	return repos
}

// partialUpdate returns the records that bring a partial catalog from a revision to the position of this view, in revision
// order: all changes, and the older records that these make it need. They must be imported together. If they don't
// all fit, ok is false, and the child needs a resync. before is an earlier view for the same child, or the zero View.
func (v View) partialUpdate(before View, after uint64, fits func(*catalogv1.Record) bool) (records []*catalogv1.Record, ok bool) {
	for rec := range v.Since(after) {
		records = append(records, rec)
		if !fits(rec) {
			return nil, false
		}
	}
	for repo := range v.changedRepositories(after) {
		childHas := alwaysNeededPredicate(v.partial, repo)
		if before.hash == v.hash && before.snap.position.Revision == after {
			childHas = before.snap.neededPredicate(v.partial, repo)
		}
		for _, rec := range v.snap.neededRecords(v.partial, v.snap.recordsIn(repo)) {
			if rec.Revision > after || childHas(rec) {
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

// Needless returns the revisions of the live records in a repository that this partial catalog can shed. A repository
// that has changed after the revision seen has none.
func (s *Snapshot) Needless(repo string, seen uint64) (revisions []uint64) {
	return s.needless(repo, seen, s.neededRecords)
}

func (s *Snapshot) needless(
	repo string, seen uint64, needed func(*catalogv1.Partial, []*catalogv1.Record) []*catalogv1.Record,
) (revisions []uint64) {
	if s.partial == nil || s.resyncID != "" {
		return nil
	}
	for _, revision := range s.Refs(repo) {
		if revision > min(seen, s.position.Revision) {
			return nil
		}
	}
	needs := revisionsOf(needed(s.partial, s.recordsIn(repo)))
	for rec := range s.Repository(repo) {
		if !Tombstone(rec) && !needs[rec.Revision] {
			revisions = append(revisions, rec.Revision)
		}
	}
	return revisions
}

// shed drops records that a partial catalog does not need. It checks that again, since an import may have come between.
func (m *Machine) shed(request *catalogv1.Shed) ([]Ref, *Refusal) {
	snap := &Snapshot{state: m.state} // nothing changes until all are checked
	needed := func(p *catalogv1.Partial, records []*catalogv1.Record) []*catalogv1.Record {
		return snap.neededWith(tagfilter.ForShort, p, records) // members of all versions must drop the same records
	}
	needless := map[string][]uint64{}
	var refs []Ref
	for _, revision := range slices.Compact(slices.Sorted(slices.Values(request.GetRevisions()))) {
		rec := snap.At(revision)
		if rec == nil {
			continue
		}
		list, ok := needless[rec.Repository]
		if !ok {
			list = snap.needless(rec.Repository, request.GetSeen(), needed)
			slices.Sort(list)
			needless[rec.Repository] = list
		}
		if _, ok := slices.BinarySearch(list, revision); ok {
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
