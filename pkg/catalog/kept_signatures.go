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
// longer lists. Or the signature is "early": it was pushed before the tag of its image. So a recent signature counts
// as early, and is kept. An older one is excluded, until a kept tag has its image.
const (
	// A signature stops counting as early once earlyImages other images were signed after it, or once an image
	// was pushed more than earlyTime after it.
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
	// lastPushOfAny is the time of the last push of any image.
	lastPushOfAny time.Time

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
// contain all other tags that are not kept. Signatures with a revision after keepAfter are always kept, since
// the records of their images may not have arrived yet.
func excludeSignatures(records []*catalogv1.Record, keepAfter uint64, excluded map[string]bool) {
	signatures, images := splitSignatures(records)
	if len(signatures) == 0 {
		return
	}

	// A signature may itself be signed. Its manifest counts as tagged, so that the outer signature is never taken
	// for an early one.
	facts := newImageFacts(images, excluded)
	for _, rec := range signatures {
		for _, c := range Content(rec) {
			facts.tagged[shortDigest(c.Descriptor.GetDigest())] = true
		}
	}

	// Exclude all signatures, and then take back those that are kept.
	for _, rec := range signatures {
		excluded[rec.Tag] = true
	}
	signaturesByImage := bySubject(signatures)
	cutoff := facts.earlyCutoff(signaturesByImage)
	for image, list := range signaturesByImage {
		for _, rec := range list {
			if facts.mayNeedSignature(rec, image, cutoff) || rec.Revision > keepAfter {
				keepSignature(rec, signaturesByImage, excluded)
			}
		}
	}
}

// keepSignature removes a signature from excluded, and likewise the signatures of that signature.
func keepSignature(rec *catalogv1.Record, signaturesByImage map[string][]*catalogv1.Record, excluded map[string]bool) {
	if !excluded[rec.Tag] {
		return // It is kept already.
	}
	delete(excluded, rec.Tag)
	for _, c := range Content(rec) {
		for _, outer := range signaturesByImage[shortDigest(c.Descriptor.GetDigest())] {
			keepSignature(outer, signaturesByImage, excluded)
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

	// The children come first, since one record may list the children of an index that another record has, too.
	for _, rec := range images {
		for _, index := range rec.GetLifecycle().GetIndexes() {
			facts.children[index.GetDigest()] = index.GetChildren()
		}
	}
	for _, rec := range images {
		facts.notePush(rec)
		isKept := !excluded[rec.Tag]
		for _, image := range Content(rec) {
			facts.noteTagged(image, isKept)
		}
	}
	return facts
}

// notePush updates lastPushOfAny and lastPush with the time of a record.
func (f *imageFacts) notePush(rec *catalogv1.Record) {
	at := pushedAt(rec)
	if Tombstone(rec) {
		at = rec.PublishedAt.AsTime() // the time of the deletion
	} else if at.After(f.lastPushOfAny) {
		f.lastPushOfAny = at
	}

	for _, digest := range knownDigests(rec) {
		if image := shortDigest(digest); at.After(f.lastPush[image]) {
			f.lastPush[image] = at
		}
	}
}

// noteTagged marks an image with its children and referrers as tagged. If its tag is kept, they are also needed.
func (f *imageFacts) noteTagged(image Target, isKept bool) {
	digest := shortDigest(image.Descriptor.GetDigest())
	children, knowsChildren := f.children[digest]
	parts := append([]string{digest}, children...)
	for _, referrer := range image.Referrers {
		parts = append(parts, shortDigest(referrer.GetDigest()))
	}

	for _, part := range parts {
		f.tagged[part] = true
		f.needed[part] = f.needed[part] || isKept
	}
	if isKept && isIndex(image.Descriptor) && !knowsChildren {
		f.hasUnknownChildren = true
	}
}

// pushedAt returns when a record's target was pushed. If that is not known, it returns OrderedAt.
func pushedAt(rec *catalogv1.Record) time.Time {
	if rec.PushedAt != nil {
		return rec.PushedAt.AsTime()
	}
	return OrderedAt(rec)
}

// earlyCutoff returns the time before which a signature is too old to count as early. Each of the two limits,
// earlyTime and earlyImages, gives a time, and the later one applies. signaturesByImage is the result of bySubject.
func (f *imageFacts) earlyCutoff(signaturesByImage map[string][]*catalogv1.Record) time.Time {
	cutoffByTime := f.lastPushOfAny.Add(-earlyTime)

	// Collect one time of signing for each image that a tag has or had.
	var signedAt []time.Time
	for image, signatures := range signaturesByImage {
		if _, wasTagged := f.lastPush[image]; wasTagged {
			signedAt = append(signedAt, pushedAt(signatures[0]))
		}
	}
	if len(signedAt) < earlyImages {
		return cutoffByTime
	}

	slices.SortFunc(signedAt, func(a, b time.Time) int { return b.Compare(a) }) // newest first
	cutoffByCount := signedAt[earlyImages-1]
	if cutoffByCount.After(cutoffByTime) {
		return cutoffByCount
	}
	return cutoffByTime
}
