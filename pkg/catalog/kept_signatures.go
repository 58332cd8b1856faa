package catalog

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A signature may be pushed before the tag of its image, and a record forgets its early images. The signature of an
// image that no record knows is taken for an early one until the repository has moved on: by a number of signed
// images, or by a time. If the tag comes after all, the signature returns with it.
const (
	earlyImages = 5
	earlyTime   = 24 * time.Hour
)

// imageFacts is what the records of a repository say about its images. Digests are in their short form.
type imageFacts struct {
	children           map[string][]string  // by index
	lastPush           map[string]time.Time // by image: the last push to a tag that has it or had it
	tagged             map[string]bool      // the images that tags have, for any group
	needed             map[string]bool      // what kept tags have for any group, with its children and referrers
	hasUnknownChildren bool                 // the children of a needed index are not known
	latestPush         time.Time            // the last push of an image
}

// splitSignatures returns the signatures that are not tombstones, and all records that are not signatures.
func splitSignatures(records []*catalogv1.Record) (signatures, images []*catalogv1.Record) {
	for _, rec := range records {
		switch {
		case SignedDigest(rec.Tag) == "":
			images = append(images, rec)
		case !Tombstone(rec):
			signatures = append(signatures, rec)
		}
	}
	return signatures, images
}

// bySubject groups signatures by the short digest of the image that they sign.
func bySubject(signatures []*catalogv1.Record) map[string][]*catalogv1.Record {
	signed := map[string][]*catalogv1.Record{}
	for _, rec := range signatures {
		digest := shortDigest(SignedDigest(rec.Tag))
		signed[digest] = append(signed[digest], rec)
	}
	return signed
}

// excludeSignatures adds the signatures of a repository that are not kept to excluded, which must already
// contain all other tags that are not kept. Signatures with a revision after through are always kept.
func excludeSignatures(records []*catalogv1.Record, through uint64, excluded map[string]bool) {
	signatures, images := splitSignatures(records)
	if len(signatures) == 0 {
		return
	}

	facts := newImageFacts(images, excluded)
	signed := bySubject(signatures)

	// Exclude all signatures first, and then take back those that are kept.
	for _, rec := range signatures {
		for _, c := range Content(rec) {
			facts.tagged[shortDigest(c.Descriptor.GetDigest())] = true
		}
		excluded[rec.Tag] = true
	}

	// keep takes back a signature. A signature may itself be signed, so it also takes back the signatures of
	// that signature.
	var keep func(rec *catalogv1.Record)
	keep = func(rec *catalogv1.Record) {
		if !excluded[rec.Tag] {
			return
		}
		delete(excluded, rec.Tag)
		for _, c := range Content(rec) {
			for _, outer := range signed[shortDigest(c.Descriptor.GetDigest())] {
				keep(outer)
			}
		}
	}

	cutoff := facts.earlyCutoff(signed)
	for digest, list := range signed {
		for _, rec := range list {
			// The tag of an earlier image may be about to get it again.
			early := !pushedAt(rec).Before(cutoff) && pushedAt(rec).After(facts.lastPush[digest])
			if facts.needed[digest] || rec.Revision > through || !facts.tagged[digest] && (early || facts.hasUnknownChildren) {
				keep(rec)
			}
		}
	}
}

// newImageFacts collects the facts from the records of a repository that are not signatures. excluded contains
// the tags that are not kept.
func newImageFacts(images []*catalogv1.Record, excluded map[string]bool) *imageFacts {
	facts := &imageFacts{
		children: map[string][]string{},
		lastPush: map[string]time.Time{},
		tagged:   map[string]bool{},
		needed:   map[string]bool{},
	}
	for _, rec := range images {
		for _, index := range rec.GetLifecycle().GetIndexes() {
			facts.children[index.GetDigest()] = index.GetChildren()
		}
	}

	for _, rec := range images {
		at := pushedAt(rec)
		if Tombstone(rec) {
			at = rec.PublishedAt.AsTime()
		} else if at.After(facts.latestPush) {
			facts.latestPush = at
		}
		for _, d := range knownDigests(rec) {
			d = shortDigest(d)
			if at.After(facts.lastPush[d]) {
				facts.lastPush[d] = at
			}
		}
		for _, c := range Content(rec) {
			image := shortDigest(c.Descriptor.GetDigest())
			children, listed := facts.children[image]
			parts := append([]string{image}, children...)
			for _, r := range c.Referrers {
				parts = append(parts, shortDigest(r.GetDigest()))
			}
			for _, d := range parts {
				facts.tagged[d], facts.needed[d] = true, facts.needed[d] || !excluded[rec.Tag]
			}
			facts.hasUnknownChildren = facts.hasUnknownChildren || !excluded[rec.Tag] && !listed && isIndex(c.Descriptor)
		}
	}
	return facts
}

// pushedAt returns when a record's target was pushed. If that is not known, it returns OrderedAt.
func pushedAt(rec *catalogv1.Record) time.Time {
	if rec.PushedAt != nil {
		return rec.PushedAt.AsTime()
	}
	return OrderedAt(rec)
}

// earlyCutoff returns the time before which a signature must have been pushed to no longer count as early.
// That is earlyTime before the last push, or the time since which earlyImages known images were signed,
// whichever is later. signed is the result of bySubject.
func (f *imageFacts) earlyCutoff(signed map[string][]*catalogv1.Record) time.Time {
	var times []time.Time
	for digest, list := range signed {
		if _, known := f.lastPush[digest]; known {
			times = append(times, pushedAt(list[0]))
		}
	}
	slices.SortFunc(times, func(a, b time.Time) int { return b.Compare(a) })

	cutoff := f.latestPush.Add(-earlyTime)
	if len(times) >= earlyImages && times[earlyImages-1].After(cutoff) {
		return times[earlyImages-1]
	}
	return cutoff
}
