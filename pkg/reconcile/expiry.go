package reconcile

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// mergeExpired decides on a record that has expired, or has left the catalog after that. No tag changes for it. All
// registries of headquarters were without the tag, so a tag there is a push, unless it can come from a backup.
func mergeExpired(in Input) Verdict {
	t := in.Theirs
	ours := in.Ours.Digest
	if in.Place == Headquarters && ours != "" {
		published := ours == t.GetTarget().GetDigest() || slices.Contains(t.GetHistory(), ours)
		adopted := in.Base == in.Ours && in.BaseRevision == t.GetRevision()
		isNew := !in.Distrusted && (in.surelyAfter(t.GetPublishedAt().AsTime()) || in.BaseRevision > 0 && !adopted)
		switch {
		case isNew && ours == catalog.TagDigest(t):
			return verdict(Publish, "pushed here after its deletion")
		case isNew, !published, in.Distrusted && ours != catalog.TagDigest(t):
			return pushed(in, "pushed here after its deletion")
		}
	}
	if ours != "" && ours == catalog.TagDigest(t) {
		return verdict(mergeEqual(in).Action, "as the catalog says")
	}
	return verdict(None, "it has expired")
}

// expiry lets a tag stay deleted at headquarters if its deletion is not propagated. A registry that never had the
// image does not fetch it after another one has deleted it.
func (d *decider) expiry() {
	if !d.MayLapse || d.Ours.Digest != "" || !d.live() || d.Deletion.GetRestore() {
		return
	}
	if d.Deletion.GetExpires() || d.Action == Report || d.Action == Deliver && d.LapsedElsewhere && !d.Distrusted {
		d.Verdict = verdict(Lapse, "deleted here")
	}
}
