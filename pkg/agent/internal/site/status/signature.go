package status

import (
	"cmp"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Signatures that are OCI referrers are part of an image's record. But a signature under one of cosign's tags,
// such as sha256-HEX.sig, has a record of its own, and so its own Verdict (its state at a site). An image
// counts as delivered only if these signatures are delivered, too.

// awaitedImage returns the digest of the image whose signatures a site must have. That is the staged image if
// the site holds one, and otherwise the image that the tag should point to.
func awaitedImage(record *catalogv1.Record, report Report) string {
	if !isStaged(record, report) {
		// ShownBy returns the digest that the group should serve.
		return catalog.ShownBy(record, report.Site.GetGroup())
	}
	releases := record.GetReleases()
	return releases[len(releases)-1].GetTarget().GetDigest()
}

// isStaged reports whether the newest of a record's releases (its staged and promoted images) waits for its
// tag at a site. It returns false if the caller is only interested in the tag.
func isStaged(record *catalogv1.Record, report Report) bool {
	if report.TagOnly || len(record.GetReleases()) == 0 {
		return false
	}
	return desired.HeldReason(record, catalog.Project(record, report.Site.GetGroup())) != nil
}

// missingSignature returns the verdict about a signature that a site lacks although it has the image. It
// returns nil if the site lacks no signature, or does not have the image yet.
func missingSignature(image Verdict, report Report) *Verdict {
	if len(report.Signatures) == 0 {
		return nil
	}

	// completeState is the state in which the site has the whole image. A staged image does not have its tag yet.
	completeState := states.Delivered
	if isStaged(image.record, report) {
		completeState = states.Held
	}
	if image.State != completeState {
		return nil
	}

	for i, signature := range report.Signatures {
		if isMissing(signature) {
			return &report.Signatures[i]
		}
	}
	return nil
}

// isMissing reports whether a site lacks a signature.
func isMissing(signature Verdict) bool {
	if signature.Want == "" || signature.State.Is(states.Expired, states.Unknown, states.Unpublished) {
		return false // the site need not have the signature, or its state does not tell
	}
	if signature.IsTagCorrect() {
		return false
	}

	// A signature tag that somebody has changed at the site does not count as missing, since a site may add its
	// own signatures. DigestUnknown means that the tag points to another image, whose digest the report omits.
	hasTag := signature.Digest != "" || signature.Pending.GetDigestUnknown()
	wasChangedAtSite := hasTag && signature.State.IsLeftAlone()
	return !wasChangedAtSite
}

// pendingForSignature returns a report that lists an image as pending, with the state and the progress of its
// missing signature.
func pendingForSignature(image Verdict, signature *Verdict) *treev1.PendingRef {
	described := signature.SiteRef()
	problem := described.GetTrouble()
	whyMissing := cmp.Or(causes.Summary(problem), causes.ReasonField(described), causes.Queued())
	reason := causes.SignatureMissing(signature.record.GetTag(), whyMissing)

	return &treev1.PendingRef{
		State:       described.GetState(),
		Revision:    image.record.GetRevision(),
		Digest:      image.Digest,
		Reason:      reason.GetText(),
		Since:       described.GetSince(),
		BytesLeft:   described.GetBytesLeft(),
		Attempts:    described.GetAttempts(),
		NextAttempt: described.GetNextAttempt(),
		Trouble:     causes.New(causes.Exact(problem), reason, causes.Fix(problem)),
	}
}
