package publish

import (
	"context"
	"errors"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A site of headquarters reports each change in its registry that is not in the catalog yet as unpublished.
// Refs.BeginPublish starts that report for a ref, and Refs.EndPublish ends it. The report is about one of these:
//
//   - a push or a deletion of the tag
//   - an unread tag, for which the registry gave no answer, so that it may have changed
//   - new referrers of an image that is already published

// PublishPush publishes a push that a worker has found. observed is the digest that the registry served for
// the ref, and seenAt is a time just before that request. Until the publish succeeds, the site reports the push
// as unpublished.
func (p *Publisher) PublishPush(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, observed string, seenAt time.Time,
) error {
	pushed := p.Refs.LastPush(ref).TimeOf(observed)
	p.Refs.BeginPublish(ref, refs.Change{Revision: rec.GetRevision(), Digest: observed, At: pushed})

	_, err := p.Publish(ctx, ref, observed, rec, p.ActorOf(ref, observed), seenAt)
	if err == nil && pushed.IsZero() {
		p.noteMissedPush() // no notification has reported this push
	}
	return p.leaveUnadmitted(ctx, ref, rec, observed, p.endAttempt(ref, rec, observed, err))
}

// endAttempt ends an attempt to publish a push or a deletion, given its error. After a success, the change is
// no longer reported as unpublished. It returns the error for the worker.
func (p *Publisher) endAttempt(ref catalog.Ref, rec *catalogv1.Record, observed string, err error) error {
	if err != nil {
		return p.leaveUnderRollout(ref, rec, observed, err)
	}
	p.Refs.EndPublish(ref, observed)
	return nil
}

// leaveUnderRollout handles the error of a publish that a running rollout prevents. The changed tag stays as
// it is, and the returned *refs.Wait makes the ref wait until the rollout has ended. Other errors are returned
// unchanged.
func (p *Publisher) leaveUnderRollout(ref catalog.Ref, rec *catalogv1.Record, observed string, err error) error {
	if !errors.Is(err, catalog.ErrUnderRollout) {
		return err
	}

	what := sentence.New("pushed-here", "pushed here")
	if observed == "" {
		what = sentence.New("deleted-here", "deleted here")
	}
	why := sentence.New("wait-rollout-end", "%s; it is published when the rollout has ended: %s",
		what, sentence.Quote(err.Error()))
	p.Events.Warning("UnderRollout", ref.String(), why.GetText())

	rolloutWait := &refs.Wait{
		For:      queue.RolloutEnd,
		Revision: rec.GetRevision(),
		Digest:   observed,
		Reason:   why,
		Cause:    causes.UnderRollout(what),
	}
	if p.Desired.Catalog().ActiveRollout(ref) == nil {
		// The rollout has just ended, or is not in this site's catalog yet. Its end may not wake the ref, so retry soon.
		rolloutWait.After = time.Second
	}

	// The wait is noted before the unpublished change ends, so that no report in between lists the ref as
	// synced.
	p.Refs.Await(ref, rolloutWait)
	p.Refs.EndPublish(ref, observed)
	return rolloutWait
}

// NoteUnread updates the report of a ref after the request for its tag has failed with err at headquarters.
// The agent then can't know whether the tag has a push that must be published.
func (p *Publisher) NoteUnread(ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, err error) {
	if !p.Config.Headquarters() || !p.Desired.Publishes(ref) {
		return
	}

	lastPush := p.Refs.LastPush(ref)
	report := p.Refs.Unpublished(ref) // nil if nothing is reported for the ref

	// If the registry has announced a new push, report that. It replaces a report about referrers, about an
	// unread tag, or about an earlier change.
	replacesReport := report.GetReferrers() || report.GetUnread() || lastPush.At.After(report.GetSince().AsTime())
	if isUnhandledPush(lastPush, rec, st) && replacesReport {
		p.Refs.BeginPublish(ref, refs.Change{Revision: rec.GetRevision(), Digest: lastPush.Digest, At: lastPush.At})
		return
	}

	// A report about the tag itself stays as it is.
	if isAboutTag := report != nil && !report.GetReferrers(); isAboutTag {
		return
	}

	// Report a published tag as unread. A registry that is down is reported in the site's health instead.
	if rec != nil && !p.isRegistryDown(err) {
		p.Refs.BeginPublish(ref, refs.Change{Revision: rec.GetRevision(), Unread: true})
	}
}

// isUnhandledPush reports whether an announced push is new both to this site's stored state and to the record.
func isUnhandledPush(push refs.Push, rec *catalogv1.Record, st refs.Stored) bool {
	if push.Digest == "" {
		return false
	}

	// st.At and st.Base are the time and the digest of this site's last action on the tag.
	if !push.At.After(st.At) || push.Digest == st.Base {
		return false
	}
	return push.Digest != catalog.TagDigest(rec) && !slices.Contains(rec.GetHistory(), push.Digest)
}

// isRegistryDown reports whether the registry does not answer at all, so that an error is not about one ref.
func (p *Publisher) isRegistryDown(err error) bool {
	return p.Checks.State().Err != nil || errors.Is(err, registry.ErrUnavailable)
}

// noteReferrersResult updates the report of a ref after an attempt to publish its new referrers has ended with
// err. A failure is reported for the referrers alone, since the image still counts as delivered.
func (p *Publisher) noteReferrersResult(ref catalog.Ref, rec *catalogv1.Record, err error) {
	switch {
	case err == nil:
		p.Refs.EndPublishReferrers(ref)
	case errors.Is(err, causes.ErrChanged), p.isRegistryDown(err):
		// These errors are not caused by the referrers, so the report stays as it is.
	default:
		p.Refs.BeginPublish(ref, refs.Change{
			Revision:  rec.GetRevision(),
			Digest:    rec.GetTarget().GetDigest(),
			Referrers: true,
		})
	}
}
