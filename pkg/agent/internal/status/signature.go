package status

import (
	"cmp"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
)

// Referrers are part of an image's record. But a signature with cosign's tag has a record of its own, and an image is
// delivered only together with that.

// withoutSignature returns what a site would report of an image whose signature has a verdict; nil: nothing. A signature
// that somebody has changed at the site is there, since a site may add its own.
func withoutSignature(image Verdict, signature *Verdict) *treev1.PendingRef {
	if signature == nil || image.State != states.Delivered {
		return nil
	}
	if signature.Want == "" || signature.Shows() || signature.State.Is(states.Expired, states.Unknown, states.Unpublished) ||
		signature.State.Left() && (signature.Digest != "" || signature.Pending.GetDigestUnknown()) {
		return nil
	}
	s := signature.SiteRef()
	reason := causes.SignatureMissing(signature.record.GetTag(),
		cmp.Or(causes.Summary(s.GetTrouble()), causes.ReasonField(s), causes.Queued()))
	return &treev1.PendingRef{
		State: s.GetState(), Revision: image.record.GetRevision(), Digest: image.Digest, Reason: reason.GetText(), Since: s.GetSince(),
		BytesLeft: s.GetBytesLeft(), Attempts: s.GetAttempts(), NextAttempt: s.GetNextAttempt(),
		Trouble: causes.New(causes.Exact(s.GetTrouble()), reason, causes.Fix(s.GetTrouble())),
	}
}
