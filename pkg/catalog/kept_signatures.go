package catalog

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file decides which signature tags (sha256-<hex>.sig and the like) a group keeps if subscribe.keep or
// subscribe.tags give it only some tags. Usually it keeps a signature if it keeps the signed image.
//
// If no tag has the signed image, there are two explanations. The image may be an old one, which its record no
// longer lists. Or the signature is "early": it was pushed before the tag of its image. A signature is treated
// as early, and kept, until the repository has had earlyImages newer signed images, or a push more than
// earlyTime later. If the tag arrives after that, the signature is kept again.
const (
	earlyImages = 5
	earlyTime   = 24 * time.Hour
)

// imageFacts summarizes what the records of a repository contain about its images. All digests are short digests.
type imageFacts struct {
	// children maps an image index to the manifests that it lists.
	children map[string][]string
	// lastPush maps an image to the time of the last push to any tag that has it or had it. For a deleted tag,
	// the time of the deletion counts.
	lastPush map[string]time.Time
	// latestPush is the time of the last push of any image.
	latestPush time.Time

	// tagged contains the images that a tag has for any group, with their children and referrers.
	tagged map[string]bool
	// needed is true for the images that a kept tag has, and for their children and referrers.
	needed map[string]bool
	// hasUnknownChildren is true if a kept tag has an index whose children are not known.
	hasUnknownChildren bool
}

// splitSignatures returns the records of signatures that are not deleted, and all records that are not
// signatures.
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
// contain all other tags that are not kept. Signatures with a revision after through are always kept, since
// the records of their images may not have arrived yet.
func excludeSignatures(records []*catalogv1.Record, through uint64, excluded map[string]bool) {
	signatures, images := splitSignatures(records)
	if len(signatures) == 0 {
		return
	}

	facts := newImageFacts(images, excluded)
	signaturesByImage := bySubject(signatures)

	// Exclude all signatures first, and then remove those that are kept from excluded. The manifests of the
	// signatures count as tagged, so that a signature of a signature is never taken for an early one.
	for _, rec := range signatures {
		for _, c := range Content(rec) {
			facts.tagged[shortDigest(c.Descriptor.GetDigest())] = true
		}
		excluded[rec.Tag] = true
	}

	// keep removes a signature from excluded. A signature may itself be signed, so it also keeps the
	// signatures of that signature.
	var keep func(rec *catalogv1.Record)
	keep = func(rec *catalogv1.Record) {
		if !excluded[rec.Tag] {
			return
		}
		delete(excluded, rec.Tag)
		for _, c := range Content(rec) {
			for _, outer := range signaturesByImage[shortDigest(c.Descriptor.GetDigest())] {
				keep(outer)
			}
		}
	}

	cutoff := facts.earlyCutoff(signaturesByImage)
	for digest, list := range signaturesByImage {
		for _, rec := range list {
			if facts.mayNeedSignature(rec, digest, cutoff) || rec.Revision > through {
				keep(rec)
			}
		}
	}
}

// mayNeedSignature reports whether the image of a signature is kept, or may be. image is its short digest, and
// cutoff is the result of earlyCutoff.
func (f *imageFacts) mayNeedSignature(signature *catalogv1.Record, image string, cutoff time.Time) bool {
	if f.needed[image] {
		return true
	}
	if f.tagged[image] {
		return false // No kept tag has the image.
	}
	if f.hasUnknownChildren {
		return true // The image has no tag, and may be a child of a needed index.
	}

	// A signature is early if it is recent, and was pushed after the last push of its image. That includes an
	// image that a tag had before, since the tag may be about to get that image again.
	at := pushedAt(signature)
	return !at.Before(cutoff) && at.After(f.lastPush[image])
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

	// Note the times of each record, and then which images it has. The children of all indexes are known by now.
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

		isKept := !excluded[rec.Tag]
		for _, c := range Content(rec) {
			image := shortDigest(c.Descriptor.GetDigest())
			children, listed := facts.children[image]
			parts := append([]string{image}, children...)
			for _, r := range c.Referrers {
				parts = append(parts, shortDigest(r.GetDigest()))
			}

			for _, d := range parts {
				facts.tagged[d] = true
				facts.needed[d] = facts.needed[d] || isKept
			}
			if isKept && !listed && isIndex(c.Descriptor) {
				facts.hasUnknownChildren = true
			}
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

// earlyCutoff returns the earliest time at which a signature can have been pushed and still count as early.
// It is the later of two times:
//   - earlyTime before the last push of any image;
//   - the time at which the earlyImages-th most recently signed image was signed. Only images that a tag has or
//     had count, each with the first signature in its list.
//
// signaturesByImage is the result of bySubject.
func (f *imageFacts) earlyCutoff(signaturesByImage map[string][]*catalogv1.Record) time.Time {
	var times []time.Time
	for digest, list := range signaturesByImage {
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
