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

// lineage is what the records of a repository say about its images. Digests are in their short form.
type lineage struct {
	children map[string][]string  // by index
	known    map[string]time.Time // by image: the last push to a tag that has it or had it
	tagged   map[string]bool      // the images that tags have, for any group
	needed   map[string]bool      // what kept tags have for any group, with its children and referrers
	opaque   bool                 // the children of a needed index are not known
	latest   time.Time            // the last push of an image
}

// splitSignatures returns the live signatures among records, and the records that are no signatures.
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

// bySubject returns signatures by the digest that they sign.
func bySubject(signatures []*catalogv1.Record) map[string][]*catalogv1.Record {
	signed := map[string][]*catalogv1.Record{}
	for _, rec := range signatures {
		digest := shortDigest(SignedDigest(rec.Tag))
		signed[digest] = append(signed[digest], rec)
	}
	return signed
}

// dropSignatures adds to out the signatures in a repository, up to a revision, whose images are not kept. out has the
// other tags that are not kept.
func dropSignatures(records []*catalogv1.Record, through uint64, out map[string]bool) {
	signatures, images := splitSignatures(records)
	if len(signatures) == 0 {
		return
	}
	l := newLineage(images, out)
	signed := bySubject(signatures)
	for _, rec := range signatures {
		for _, c := range Content(rec) {
			l.tagged[shortDigest(c.Descriptor.GetDigest())] = true
		}
		out[rec.Tag] = true
	}
	var keep func(rec *catalogv1.Record)
	keep = func(rec *catalogv1.Record) {
		if !out[rec.Tag] {
			return
		}
		delete(out, rec.Tag)
		for _, c := range Content(rec) { // a signature may itself be signed
			for _, above := range signed[shortDigest(c.Descriptor.GetDigest())] {
				keep(above)
			}
		}
	}
	passed := l.passed(signed)
	for digest, list := range signed {
		for _, rec := range list {
			// The tag of an earlier image may be about to get it again.
			early := !pushedAt(rec).Before(passed) && pushedAt(rec).After(l.known[digest])
			if l.needed[digest] || rec.Revision > through || !l.tagged[digest] && (early || l.opaque) {
				keep(rec)
			}
		}
	}
}

func newLineage(images []*catalogv1.Record, out map[string]bool) *lineage {
	l := &lineage{
		children: map[string][]string{},
		known:    map[string]time.Time{},
		tagged:   map[string]bool{},
		needed:   map[string]bool{},
	}
	for _, rec := range images {
		for _, index := range rec.GetLifecycle().GetIndexes() {
			l.children[index.GetDigest()] = index.GetChildren()
		}
	}
	for _, rec := range images {
		at := pushedAt(rec)
		if Tombstone(rec) {
			at = rec.PublishedAt.AsTime()
		} else if at.After(l.latest) {
			l.latest = at
		}
		for _, d := range knownDigests(rec) {
			d = shortDigest(d)
			if at.After(l.known[d]) {
				l.known[d] = at
			}
		}
		for _, c := range Content(rec) {
			image := shortDigest(c.Descriptor.GetDigest())
			children, listed := l.children[image]
			parts := append([]string{image}, children...)
			for _, r := range c.Referrers {
				parts = append(parts, shortDigest(r.GetDigest()))
			}
			for _, d := range parts {
				l.tagged[d], l.needed[d] = true, l.needed[d] || !out[rec.Tag]
			}
			l.opaque = l.opaque || !out[rec.Tag] && !listed && isIndex(c.Descriptor)
		}
	}
	return l
}

// pushedAt returns when a record's target was pushed, as far as that is known.
func pushedAt(rec *catalogv1.Record) time.Time {
	if rec.PushedAt != nil {
		return rec.PushedAt.AsTime()
	}
	return OrderedAt(rec)
}

// passed returns the time before which no signature is an early one any more.
func (l *lineage) passed(signed map[string][]*catalogv1.Record) time.Time {
	var times []time.Time
	for digest, list := range signed {
		if _, known := l.known[digest]; known {
			times = append(times, pushedAt(list[0]))
		}
	}
	slices.SortFunc(times, func(a, b time.Time) int { return b.Compare(a) })
	passed := l.latest.Add(-earlyTime)
	if len(times) >= earlyImages && times[earlyImages-1].After(passed) {
		return times[earlyImages-1]
	}
	return passed
}
