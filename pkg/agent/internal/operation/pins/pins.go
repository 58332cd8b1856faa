// Package pins publishes images by their digests at headquarters. Such a pin stays at the sites when a tag
// moves or is deleted. The package pins the digests that people name, the images that clusters run, and the
// images that are pushed without a tag. It also ends pins whose time has passed.
//
// A pin is an ordinary record with the tag "fanout-pin.<hex>", so the other parts of the agent deliver it like
// any tag. See ../../site/refs/DESIGN.md.
package pins

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// The outcomes of a request to pin an image, as in PublishResponse.outcome.
const (
	Pinned    = "pinned"
	Extended  = "extended"
	Unchanged = "unchanged"
	Skipped   = "skipped"
	Failed    = "failed"
)

const (
	// marginDivisor makes a pin last a fifth longer than requested. So a job that renews a pin each night rarely
	// writes a new revision.
	marginDivisor = 5
	// maxDuration is the longest time for which a pin can be requested.
	maxDuration = 101 * 365 * 24 * time.Hour
)

// Node is this site's member of its group. *tree.Node implements it.
type Node interface {
	Catalog() *catalog.Snapshot
	Watch() (changed <-chan struct{}, stop func())
	Roster() tree.Roster
	IsRoot() bool
	DiskTrouble() error
}

// Pinner creates and ends pins. It also owns the list of recent pushes that may need an automatic pin, which
// it keeps in the store.
type Pinner struct {
	Config    *config.Config
	Env       *env.Env
	Node      Node
	Registry  *local.Registry // It is nil at a witness.
	Store     naming.Store
	Desired   *desired.View
	Content   *source.Local
	Sites     *source.Sites
	Publisher *publish.Publisher
	Router    *route.Router

	// CatalogName translates the name of a repository in this site's registry to its name in the catalog.
	CatalogName func(name string) (repo string, known bool)
	// Pushed is set when RecordPush has added a push to the list. It wakes PinPushes.
	Pushed wait.Notifier

	Explainer *causes.Explainer
	Events    *telemetry.Events
	Logger    *slog.Logger
}

// Request pins digests for one caller. It is safe for concurrent use.
type Request struct {
	*Pinner
	actor string
	// duration is how long the pins must last at least. If it is 0, they do not end.
	duration time.Duration

	// formerGroups returns the cached result of groupsByRolloutImage. Its first call reads all archived
	// rollouts.
	formerGroups func() map[catalog.Ref][]string
	// unknownReferrers is the set of pins whose referrers are not known. Their images were found only below
	// headquarters, and only the history of a record mentions them. The keys have the type catalog.Ref.
	unknownReferrers sync.Map
}

// NewRequest starts a request for pins that last at least minDuration. If minDuration is 0, the pins do not
// end.
func (p *Pinner) NewRequest(actor string, minDuration time.Duration) (*Request, error) {
	snap := p.Node.Catalog()
	switch {
	case minDuration < 0 || minDuration > maxDuration:
		return nil, status.Errorf(codes.InvalidArgument, "a pin can't last %v", minDuration)
	case snap.Settings() == nil:
		return nil, overview.NoSettingsError()
	case snap.Level() < feature.Lifecycle:
		return nil, status.Error(codes.FailedPrecondition,
			"digests can't be pinned yet: upgrade all agents of headquarters")
	}

	formerGroups := sync.OnceValue(func() map[catalog.Ref][]string { return groupsByRolloutImage(p.Node.Catalog()) })
	return &Request{Pinner: p, actor: actor, duration: minDuration, formerGroups: formerGroups}, nil
}

// Pin creates or extends a pin, and returns its record and the outcome: Pinned, Extended or Unchanged. ref is
// the pin's own ref, as catalog.PinRef returns it. Extended means that the pin now lasts longer, or is for
// more groups.
func (r *Request) Pin(ctx context.Context, ref catalog.Ref) (rec *catalogv1.Record, outcome string, err error) {
	switch {
	case !r.Desired.Publishes(catalog.Ref{Repository: ref.Repository}):
		return nil, "", overview.NotPublishableError(ref)
	case r.Desired.Shadows(ref.Repository):
		return nil, "", status.Errorf(codes.FailedPrecondition,
			"%s is in shadow mode, and a pin needs a tag in the registry; cut the repository over first", ref.Repository)
	}

	// Try again whenever the record has changed during the attempt.
	began := time.Now()
	rec, err = reconciler.WhileChanged(ctx, r.Env, r.Node.DiskTrouble, func() (rec *catalogv1.Record, err error) {
		rec, outcome, err = r.tryPin(ctx, ref)
		return rec, r.Publisher.Admission.AwaitIfMissing(ctx, err, began, r.actor)
	})

	if err == nil {
		r.reviveSignatures(ctx, rec)
	}
	return rec, outcome, r.Explainer.CallerError(ctx, ref, err)
}

// expiredSignatures returns the signatures and attestations of a pin's image that have expired.
func (p *Pinner) expiredSignatures(snap *catalog.Snapshot, pin *catalogv1.Record) []*catalogv1.Record {
	all := desired.Signatures(snap, pin.GetRepository(), p.Content.Manifests(pin.GetTarget().GetDigest())...)
	return slices.DeleteFunc(all, func(rec *catalogv1.Record) bool { return !catalog.Expired(rec) })
}

// reviveSignatures publishes the expired signatures of a pinned image again, if a registry still has them. The
// method Note reports the signatures that stay expired.
func (r *Request) reviveSignatures(ctx context.Context, pin *catalogv1.Record) {
	snap := r.Node.Catalog()
	for _, rec := range r.expiredSignatures(snap, pin) {
		rec = r.Desired.Project(rec)
		// Only check that the signature's content still exists. findImage takes any digest in the form of a pin's
		// ref. Undo then reverts the expiry.
		_, err := r.findImage(ctx, snap, catalog.PinRef(rec.GetRepository(), rec.GetTarget().GetDigest()))
		if err == nil {
			_, err = r.Publisher.Undo(ctx, rec, r.actor)
		}
		if err != nil {
			r.Logger.Warn("a signature of a pinned image stays expired", "ref", catalog.RefOf(rec).String(), "error", err)
		}
	}
}

// tryPin makes one attempt to create or extend a pin. It fails with causes.ErrChanged if the record changes in
// the meantime.
func (r *Request) tryPin(ctx context.Context, ref catalog.Ref) (*catalogv1.Record, string, error) {
	snap := r.Node.Catalog()
	existing, _ := snap.Get(ref)
	pin, outcome := r.planPin(snap, ref, existing)
	if outcome == Unchanged {
		return existing, Unchanged, nil
	}

	image, err := r.findImage(ctx, snap, ref)
	if err != nil {
		return nil, "", err
	}

	// Leave Origin empty. It names the site where a tag was pushed, and no registry has the pin's tag yet.
	rec, err := r.Publisher.ProposePublish(ctx, &catalogv1.Publish{
		Expect:     existing.GetRevision(),
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Target:     image.Descriptor,
		Referrers:  image.Referrers,
		Pin:        pin,
	}, r.actor)
	if err == nil && outcome == Pinned {
		r.Events.Normal("Published", ref.String(), fmt.Sprintf("pinned as revision %d, by %s", rec.GetRevision(), r.actor))
	}
	return rec, outcome, err
}

// planPin decides how long a pin should last and which groups should have it. The outcome says how that differs
// from the existing record, which may be nil.
func (r *Request) planPin(
	snap *catalog.Snapshot, ref catalog.Ref, existing *catalogv1.Record,
) (pin *catalogv1.Pin, outcome string) {
	pin = &catalogv1.Pin{Until: catalog.PinnedUntil(existing)}
	// Only a pin for all groups has its image as the record's own target.
	isForAllGroups := catalog.TagDigest(existing) != ""
	if !isForAllGroups {
		pin.Groups, pin.AllGroups = r.approvedGroups(snap, ref)
	}

	minEnd, endWithMargin := r.endTimes()
	switch {
	case !catalog.IsPin(existing):
		pin.Until = endWithMargin
		return pin, Pinned
	case endsBefore(pin.Until, minEnd):
		pin.Until = endWithMargin
		return pin, Extended
	case catalog.LacksGroups(existing, pin) && snap.ActiveRollout(ref) == nil:
		// The pin lasts long enough, but more groups may have it now, and no rollout is bringing it to them.
		return pin, Extended
	}
	return pin, Unchanged
}

// endTimes returns the time until which an existing pin must last, and the later end that a new or extended pin
// gets. Both are nil if the request has no time limit.
func (r *Request) endTimes() (minEnd, endWithMargin *timestamppb.Timestamp) {
	if r.duration == 0 {
		return nil, nil
	}
	end := r.Env.Latest().Add(r.duration) // Latest is Now, or later if the clock is in doubt
	return timestamppb.New(end), timestamppb.New(end.Add(r.duration / marginDivisor))
}

// endsBefore reports whether end is earlier than minEnd. A nil time means "never".
func endsBefore(end, minEnd *timestamppb.Timestamp) bool {
	if end == nil {
		return false
	}
	return minEnd == nil || end.AsTime().Before(minEnd.AsTime())
}

// approvedGroups returns the groups below headquarters that may have a pin, or reports that all groups may.
//
// A pin must not bypass a rollout. So in a staged repository, a pin is only for the groups that serve the
// image through a promotion. Groups that served it earlier also count, unless the image was rolled back.
func (r *Request) approvedGroups(snap *catalog.Snapshot, pin catalog.Ref) (groups []string, all bool) {
	if snap.PolicyFor(pin.Repository).GetDelivery() != catalog.DeliveryStaged {
		return nil, true
	}

	digest := catalog.PinnedDigest(pin.Tag)
	rolledBack := snap.RolledBack(digest) != nil
	for rec := range snap.Repository(pin.Repository) {
		if catalog.SignedDigest(rec.GetTag()) != "" {
			// Tags of signatures reach all groups without an approval.
			continue
		}
		// All groups are approved if this is the record's own image, since a group gets that image by default.
		if catalog.TagDigest(rec) == digest && !rolledBack {
			return nil, true
		}
		for g := range snap.Groups() {
			// ShownBy returns the digest that the group should serve.
			if catalog.ShownBy(rec, g.GetPath()) == digest {
				groups = append(groups, g.GetPath())
			}
		}
	}

	if !rolledBack {
		groups = append(groups, r.formerGroups()[pin]...)
	}
	slices.Sort(groups)
	return slices.Compact(groups), false
}

// groupsByRolloutImage returns the groups that served each image, either before a rollout or as its result.
// The key is the ref of the image's pin.
func groupsByRolloutImage(snap *catalog.Snapshot) map[catalog.Ref][]string {
	groups := map[catalog.Ref][]string{}
	for _, r := range snap.Rollouts() {
		addGroupsOfRollout(groups, r)
	}
	for _, a := range snap.Archived() {
		if r, err := catalog.Unarchive(a); err == nil { // a rollout that can't be read approves no group
			addGroupsOfRollout(groups, r)
		}
	}
	return groups
}

// addGroupsOfRollout adds the groups of one rollout to the result of groupsByRolloutImage.
func addGroupsOfRollout(groups map[catalog.Ref][]string, r *catalogv1.Rollout) {
	for i, item := range r.GetItems() {
		for _, g := range r.GetGroups() {
			// before has, for each item, the digest that the group served before the rollout, or "".
			if before := g.GetBefore(); i < len(before) && before[i] != "" {
				pin := catalog.PinRef(item.GetRepository(), before[i])
				groups[pin] = append(groups[pin], g.GetGroup())
			}
			if g.GetPhase() == catalog.GroupSucceeded && item.GetSupersededBy() == "" {
				pin := catalog.PinRef(item.GetRepository(), item.GetTarget().GetDigest())
				groups[pin] = append(groups[pin], g.GetGroup())
			}
		}
	}
}

// Note returns a message for the caller about the limits of a pin that this request has made. It returns "" if
// there is nothing to report.
func (r *Request) Note(rec *catalogv1.Record) string {
	note := r.describeLimits(rec)
	if _, unknown := r.unknownReferrers.Load(catalog.RefOf(rec)); unknown {
		const lost = "headquarters had lost this image, so the pin brings none of its referrers; if it was signed, sign it again"
		if note == "" {
			return lost
		}
		return lost + "; " + note
	}
	return note
}

// describeLimits explains that a pin lacks a signature, or that it does not reach all groups. It returns "" if
// neither is the case.
func (p *Pinner) describeLimits(rec *catalogv1.Record) string {
	snap := p.Node.Catalog()
	expired := p.expiredSignatures(snap, rec)
	if catalog.IsPin(rec) && len(expired) > 0 {
		return "its signature " + expired[0].GetTag() + " has expired, and could not be fetched from any site: " +
			"pin the image again when all sites answer, or sign it again"
	}

	if !leavesOutGroups(snap, rec) {
		return ""
	}

	if rolledBack := snap.RolledBack(catalog.PinnedDigest(rec.GetTag())); rolledBack != nil {
		return "it was " + catalog.DescribeFault(rolledBack) + ", so it is pinned only in groups that still show it"
	}
	return "delivery is staged, so it is pinned only at headquarters and in groups that it was promoted to"
}

// leavesOutGroups reports whether a record is a pin that some groups do not get.
func leavesOutGroups(snap *catalog.Snapshot, rec *catalogv1.Record) bool {
	// A pin for only some groups is stored as a deleted record, with an exception for each of these groups.
	isForSomeGroups := catalog.IsPin(rec) && rec.GetDeleted()
	if !isForSomeGroups {
		return false
	}
	for g := range snap.Groups() {
		if catalog.ShownBy(rec, g.GetPath()) == "" {
			return true
		}
	}
	return false
}
