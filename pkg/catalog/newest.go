package catalog

import (
	"cmp"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Keep returns how many of the newest tags of each repository this group's own registries have, or 0 if they
// have all tags. The registries of headquarters always have all. If the group has a KeepRule, the number
// counts images instead of tags.
func (s *Snapshot) Keep() uint32 {
	if s.isHeadquarters {
		return 0
	}
	return s.settings.GetSubscribe().GetKeep()
}

// Newest is the set of refs that a registry has if it keeps only the newest tags of each repository. It caches its
// results, and is not safe for concurrent use. A typical use is
//
//	snap.Newest(keep).For(group).Under(rule).Has(ref)
//
// Without a KeepRule from Under, the set follows the older rule, which groups use below feature level 5. That rule
// must not change, since older agents apply it, too:
//
//   - A tag is as new as the push of its image. A later signature doesn't make it newer. Of two images that were
//     pushed at the same time, the one with the higher revision is newer.
//   - Tags of cosign's scheme (sha256-….sig, .att, .sbom) are not counted. Such a tag is in the set if a tag of the
//     signed image is, or if no tag has that image.
//   - Tombstones, the records of deleted tags, are not counted, and are always in the set, since deletions apply
//     everywhere.
//   - Records with a higher revision than the snapshot's position are not counted either, and are always in the
//     set. The snapshot has all changes only up to its position, so other records may still arrive.
type Newest struct {
	snap *Snapshot
	// keep is the number of tags or images to keep in each repository, or 0 for all.
	keep uint32
	// group is the path that For has set, or "".
	group string
	// rule is the rule that Under has set, or nil.
	rule *catalogv1.KeepRule

	// excluded caches the tags that are not in the set, for the repository cachedRepo.
	cachedRepo string
	excluded   map[string]bool
}

// keepAll is the value of keep that sets no limit on the number of tags.
const keepAll = 0

// Newest returns the set of the newest keep tags of each repository. If keep is 0, the set has all refs.
func (s *Snapshot) Newest(keep uint32) *Newest { return &Newest{snap: s, keep: keep} }

// For changes the set to that of one group, given by its path, and returns n.
//
// The limit then applies separately to two kinds of tags, so that a push that nobody promotes displaces no tag in use:
//
//   - Served tags, which the group should have now. The newest are kept.
//   - Staged tags, of which the group only gets the content ahead of a promotion. Those that changed last are kept,
//     unless they are so old that they would be excluded as soon as they are served.
func (n *Newest) For(group string) *Newest {
	if n.group != group {
		n.group = group
		n.excluded = nil
	}
	return n
}

// Has reports whether a ref is in the set.
func (n *Newest) Has(ref Ref) bool {
	if n.keep == keepAll && n.rule == nil {
		return true
	}

	if n.excluded == nil || n.cachedRepo != ref.Repository {
		n.cachedRepo = ref.Repository
		if n.rule != nil {
			n.excluded = n.excludedByRule(n.cachedRepo)
		} else {
			n.excluded = n.snap.excludedByOlderRule(n.cachedRepo, int(n.keep), n.group)
		}
	}
	return !n.excluded[ref.Tag]
}

// excludedByOlderRule returns the tags of a repository that are not in the set by the older rule, which Newest
// describes. If group is empty, all tags count as served.
func (s *Snapshot) excludedByOlderRule(repo string, keep int, group string) map[string]bool {
	var served, staged, signatures []*catalogv1.Record
	tagsByDigest := map[string][]string{} // maps a digest to the tags that have it
	for rec := range s.Repository(repo) {
		if Tombstone(rec) || rec.Revision > s.position.Revision {
			continue
		}
		for _, c := range Content(rec) {
			tagsByDigest[c.Descriptor.GetDigest()] = append(tagsByDigest[c.Descriptor.GetDigest()], rec.Tag)
		}
		switch {
		case SignedDigest(rec.Tag) != "":
			signatures = append(signatures, rec)
		case group != "" && ShownBy(rec, group) == "":
			// The group should not serve the tag yet.
			staged = append(staged, rec)
		default:
			served = append(served, rec)
		}
	}

	// Of the served tags, keep the newest.
	slices.SortFunc(served, comparePush)
	var oldestKept *catalogv1.Record // nil if the served tags don't fill the limit
	if keep > 0 && len(served) >= keep {
		oldestKept = served[keep-1]
	}
	excluded := map[string]bool{}
	for _, rec := range served[min(len(served), keep):] {
		excluded[rec.Tag] = true
	}

	// Of the staged tags, keep those that changed last, unless they would be excluded as soon as they are served.
	slices.SortFunc(staged, func(a, b *catalogv1.Record) int { return cmp.Compare(b.Revision, a.Revision) })
	for i, rec := range staged {
		isTooOld := oldestKept != nil && comparePush(oldestKept, rec) < 0
		if i >= keep || isTooOld {
			excluded[rec.Tag] = true
		}
	}

	excludeSignaturesByOlderRule(signatures, tagsByDigest, excluded)
	return excluded
}

// excludeSignaturesByOlderRule adds a signature to excluded if the signed image has tags, and all of them are
// excluded. A signature may itself be signed, so this repeats until nothing changes.
func excludeSignaturesByOlderRule(
	signatures []*catalogv1.Record, tagsByDigest map[string][]string, excluded map[string]bool,
) {
	isKept := func(tag string) bool { return !excluded[tag] }
	for {
		countBefore := len(excluded)
		for _, rec := range signatures {
			imageTags := tagsByDigest[SignedDigest(rec.Tag)]
			if len(imageTags) == 0 || slices.ContainsFunc(imageTags, isKept) {
				continue
			}
			excluded[rec.Tag] = true
		}
		if len(excluded) == countBefore {
			return
		}
	}
}

// comparePush orders records by the time of their push, the newest first.
func comparePush(a, b *catalogv1.Record) int {
	at := func(rec *catalogv1.Record) time.Time { return cmp.Or(rec.PushedAt, rec.PublishedAt).AsTime() }
	return cmp.Or(at(b).Compare(at(a)), cmp.Compare(b.Revision, a.Revision))
}

// signatureKinds are the endings of tags of cosign's scheme.
var signatureKinds = []string{"sig", "att", "sbom"}

// SignatureTags returns the tags that cosign's scheme has for the signatures, attestations and SBOMs of an image.
func SignatureTags(digest string) (tags []string) {
	for _, kind := range signatureKinds {
		tags = append(tags, fallbackPrefix+strings.TrimPrefix(digest, digestAlgo)+"."+kind)
	}
	return tags
}

// SignedDigest returns the digest of the image that a tag of cosign's scheme signs or describes. It returns ""
// for other tags.
func SignedDigest(tag string) string {
	rest, ok := strings.CutPrefix(tag, fallbackPrefix)
	if !ok {
		return ""
	}
	hex, kind, _ := strings.Cut(rest, ".")
	if !isHex(hex, digestHexDigits) || !slices.Contains(signatureKinds, kind) {
		return ""
	}
	return digestAlgo + hex
}
