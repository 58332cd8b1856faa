package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/waitgoal"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// followPublish streams the progress of a record that has been published. It returns when as many registries
// have the image as the setting publish.copies requires. req may be nil, which means no options. These options
// add steps:
//   - "urgent": the image is made urgent first.
//   - "wait": the referrers are published, and the call also waits until the image has reached the sites.
func (s *PublishHandlers) followPublish(
	ctx context.Context, req *adminv1.PublishRequest, ref catalog.Ref, rec *catalogv1.Record,
	stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	want := wantedDigest(req)
	published := rec.GetTarget().GetDigest()
	// A pin is named after a digest, which Publish has already compared with the wanted one.
	if want != "" && want != published && !catalog.IsPin(rec) {
		return overview.OtherDigestError(ref, want, published)
	}

	if req.GetUrgent() {
		urgentRecord, err := s.makeUrgent(ctx, rec)
		if err != nil {
			return err
		}
		rec = urgentRecord
	}

	if req.GetWait() {
		return s.followWithReferrers(ctx, req, rec, stream.Send)
	}
	return s.followRecord(ctx, req, rec, stream.Send)
}

// followWithReferrers is like followRecord, but first publishes the referrers of the image, such as its
// signatures. No notification may have reported them yet.
func (s *PublishHandlers) followWithReferrers(
	ctx context.Context, req *adminv1.PublishRequest, rec *catalogv1.Record, send func(*adminv1.PublishResponse) error,
) error {
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}
	ref := catalog.RefOf(rec)
	image := rec.GetTarget().GetDigest()
	search := s.newReferrerSearch(ref, image, actor, req.GetGoal().GetSkipOffline())

	if err := s.runSearchPatiently(ctx, search, req, rec, send); err != nil {
		return err
	}

	// New referrers raise the revision of the record, so follow the current one.
	_, current := s.Desired.Record(ref)
	if catalog.TagDigest(current) == image && current.GetRevision() > rec.GetRevision() {
		rec = current
	}
	return s.followRecord(ctx, req, rec, func(p *adminv1.PublishResponse) error {
		// The follower keeps the message to compare it with the next one, so change only a copy.
		p = proto.CloneOf(p)
		p.Message = joinNotes(append([]string{p.GetMessage()}, search.notes...)...)
		return send(p)
	})
}

// runSearchPatiently runs a search for referrers. If a registry of headquarters does not answer, it follows the
// delivery of the image first, which gives that registry time to return. It then runs the search again.
func (s *PublishHandlers) runSearchPatiently(
	ctx context.Context, search *referrerSearch, req *adminv1.PublishRequest, rec *catalogv1.Record,
	send func(*adminv1.PublishResponse) error,
) error {
	err := search.run(ctx, restartDeadline(ctx))
	if !errors.As(err, new(*silentMasterError)) {
		return err
	}

	// The publish continues after this delivery, so no message may look like the last one.
	sendAsUnfinished := func(p *adminv1.PublishResponse) error {
		if p.GetDone() {
			p = proto.CloneOf(p)
			p.Done = false
			p.Where = nil
		}
		return send(p)
	}
	if err := s.followRecord(ctx, req, rec, sendAsUnfinished); err != nil {
		return err
	}
	return search.run(ctx, restartDeadline(ctx))
}

// followRecord sends the progress of a record until the request is fulfilled. It watches the status of the ref
// at the leader, which alone receives the reports of all sites.
func (s *PublishHandlers) followRecord(
	ctx context.Context, req *adminv1.PublishRequest, rec *catalogv1.Record, send func(*adminv1.PublishResponse) error,
) error {
	follower := &publishFollower{
		handlers:    s,
		ref:         catalog.RefOf(rec),
		rec:         rec,
		wait:        req.GetWait(),
		exactDigest: wantedDigest(req) != "",
		send:        send,
		goal:        req.GetGoal(),
		deliveredAt: map[string]*timestamppb.Timestamp{},
	}

	var steppedDown time.Time
	for {
		err := s.watchAtLeader(ctx, follower)
		awaitsElection := route.IsNoLeader(err) && time.Since(steppedDown) < successorTimeout
		if errors.Is(err, errLeadershipLost) {
			steppedDown = time.Now()
		} else if !awaitsElection {
			return follower.result(err)
		}

		if !wait.Sleep(ctx, route.WatchInterval) {
			return ctx.Err()
		}
	}
}

// successorTimeout is how long a publish waits for the next leader after this member has stepped down.
const successorTimeout = 20 * time.Second

// errLeadershipLost ends a watch at a member that no longer receives the reports of the sites.
var errLeadershipLost = errors.New("this member is no longer the root")

// watchAtLeader passes each status of a ref to follower.update, until that returns an error, which is errPublishDone
// after a success. If this member is the leader, the watch also ends with errLeadershipLost.
func (s *PublishHandlers) watchAtLeader(ctx context.Context, follower *publishFollower) error {
	withoutSync := route.Call{} // If this member is the leader, it does not wait for a current catalog.
	leader, err := s.Router.Leader(ctx, withoutSync)
	if err != nil {
		return err
	}

	// With Reported, the leader uses what the sites have reported, and does not ask them again.
	ref := follower.ref
	whereReq := &adminv1.WhereRequest{Ref: ref.String(), Watch: true, Reported: !follower.wait}
	if leader != nil {
		watchCtx, cancel := context.WithCancel(ctx)
		defer cancel()
		from, err := leader.Where(watchCtx, whereReq)
		return route.Relay(from, err, follower.update)
	}

	// Router.Leader has returned nil, so this member is the leader. It computes the status itself, again after
	// each change.
	return s.Router.Repeat(ctx, true /* watch */, route.RefreshInterval, func() error {
		current, ok := s.Node.Catalog().Get(ref)
		if !ok {
			return status.Errorf(codes.Aborted, "%s is no longer in the catalog", ref)
		}
		refStatus := s.Overview.WhereNow(ctx, whereReq, ref, current)
		if !s.Node.Roster().IsRoot {
			return errLeadershipLost
		}
		return follower.update(refStatus)
	})
}

// publishFollower converts each new status of a ref into a progress message of a publish, and decides when the
// publish is done.
type publishFollower struct {
	handlers *PublishHandlers
	ref      catalog.Ref
	rec      *catalogv1.Record // the record that was published
	send     func(*adminv1.PublishResponse) error

	// wait is true if the caller waits for the sites, and not only for the copies at headquarters.
	wait bool
	// goal selects the sites to wait for. If it is nil, the caller waits for all sites.
	goal *adminv1.WaitGoal
	// exactDigest is true if the caller named a digest, so that the publish fails if another image replaces it.
	exactDigest bool

	// lastSent is the last message that was sent. It is nil at first.
	lastSent *adminv1.PublishResponse
	// deliveredAt has, for each site, the time when the follower first saw that the site serves the image.
	deliveredAt map[string]*timestamppb.Timestamp
}

// errPublishDone is returned by update to stop watching the status when the publish is done.
var errPublishDone = errors.New("done")

// result converts the error that ended the watch into the result of the publish.
func (f *publishFollower) result(err error) error {
	if errors.Is(err, errPublishDone) {
		return nil
	}
	return err
}

// update processes a new status of the ref, and sends the progress if it has changed. It returns
// errPublishDone when the publish is done, and another error if the publish has failed.
func (f *publishFollower) update(refStatus *adminv1.WhereResponse) error {
	if err := f.checkNotOvertaken(refStatus); err != nil {
		return err
	}
	f.noteDeliveryTimes(refStatus)

	copies := f.handlers.countCopies(refStatus, f.wait && f.goal.GetSkipOffline())
	progress, err := f.newProgress(refStatus, copies)
	if err != nil {
		return err
	}

	if f.lastSent == nil || progress.GetDone() || !isSameProgress(f.lastSent, progress) {
		f.lastSent = progress
		if err := f.send(progress); err != nil {
			return err
		}
	}

	if progress.GetDone() {
		return errPublishDone
	}
	return copies.checkPossible()
}

// isOvertaken reports whether a later change has replaced or deleted the published image.
func (f *publishFollower) isOvertaken(refStatus *adminv1.WhereResponse) bool {
	if refStatus.GetRevision() <= f.rec.GetRevision() {
		return false
	}
	return refStatus.GetDigest() == "" || refStatus.GetDigest() != f.rec.GetTarget().GetDigest()
}

// checkNotOvertaken returns an error if the ref was deleted, or if another image has replaced the one whose digest
// the caller named. A caller who named no digest follows the new image.
func (f *publishFollower) checkNotOvertaken(refStatus *adminv1.WhereResponse) error {
	if !f.isOvertaken(refStatus) {
		return nil
	}
	if refStatus.GetDigest() == "" {
		return status.Errorf(codes.Aborted, "%s was deleted as revision %d before it was everywhere", f.ref,
			refStatus.GetRevision())
	}
	if f.exactDigest {
		return status.Errorf(codes.Aborted, "%s was replaced by %s as revision %d before it was everywhere", f.ref,
			refStatus.GetDigest(), refStatus.GetRevision())
	}
	return nil
}

// noteDeliveryTimes tracks since when each site serves the image.
func (f *publishFollower) noteDeliveryTimes(refStatus *adminv1.WhereResponse) {
	for _, site := range refStatus.GetSites() {
		if states.Of(site) != states.Delivered {
			delete(f.deliveredAt, site.GetSite())
		} else if f.deliveredAt[site.GetSite()] == nil {
			f.deliveredAt[site.GetSite()] = refStatus.GetAsOf()
		}
	}
}

// newProgress builds the progress message for a status of the ref.
func (f *publishFollower) newProgress(refStatus *adminv1.WhereResponse, copies copyCount) (*adminv1.PublishResponse, error) {
	sites, sitesAreDone, err := f.countSites(refStatus)
	if err != nil {
		return nil, err
	}

	progress := &adminv1.PublishResponse{
		Ref:          refStatus.GetRef(),
		Digest:       f.rec.GetTarget().GetDigest(),
		Revision:     f.rec.GetRevision(),
		Urgent:       catalog.Urgent(f.rec, f.handlers.Env.Now()),
		Sites:        uint32(sites.Sites),
		SitesWanted:  uint32(sites.wanted),
		Delivered:    uint32(sites.Delivered),
		Failed:       uint32(sites.Failed),
		Left:         uint32(sites.Left), // These sites are left alone (see countSites).
		Copies:       uint32(copies.total()),
		CopiesWanted: uint32(copies.wanted()),
		CopiesBelow:  copies.copiesBelow,
		Message:      joinNotes(f.progressNotes(refStatus, copies)...),
	}
	for _, site := range refStatus.GetSites() {
		if states.Of(site) != states.Unsubscribed {
			progress.BytesLeft += site.GetBytesLeft() // These bytes remain to be fetched.
		}
	}

	progress.Done = sitesAreDone && progress.GetCopies() >= progress.GetCopiesWanted()
	if progress.GetDone() && f.wait {
		// Only the last message has the status of each site.
		progress.Where = f.withDeliveryTimes(refStatus.GetSites())
	}
	return progress, nil
}

// withDeliveryTimes fills in the times of delivery that the sites have not reported, and returns the sites.
func (f *publishFollower) withDeliveryTimes(sites []*adminv1.SiteRef) []*adminv1.SiteRef {
	for _, site := range sites {
		if states.Of(site) == states.Delivered && site.GetSince() == nil {
			site.Since = f.deliveredAt[site.GetSite()]
		}
	}
	return sites
}

// publishSiteCount counts the sites of a publish by their states.
type publishSiteCount struct {
	states.Count
	wanted int // the number of sites that the caller's goal requires, or 0 without a goal
}

// countSites counts the sites that the caller's goal selects, or else all that subscribe to the ref. It also
// reports whether the wait for these sites is over.
func (f *publishFollower) countSites(refStatus *adminv1.WhereResponse) (count publishSiteCount, done bool, err error) {
	if f.wait && f.goal != nil {
		// A goal needs to know which sites are offline, and only a leader knows that. So fail while there is no
		// leader. The caller then repeats the request.
		if noLeaderReason := refStatus.GetNoRoot(); noLeaderReason != "" {
			return count, false, status.Error(codes.Unavailable, noLeaderReason)
		}
		outcome := waitgoal.Evaluate(f.goal, refStatus.GetSites())
		return publishSiteCount{Count: outcome.Count, wanted: outcome.Wanted}, outcome.HasEnded(), nil
	}

	for _, site := range refStatus.GetSites() {
		count.Add(states.Of(site)) // Add ignores a site that does not subscribe.
	}
	if !f.wait {
		return count, true, nil
	}

	// A site is left alone if it won't get the image until a person or a rollout acts, for example because
	// somebody has changed the tag there. The publish does not wait for it.
	leftAlone := count.Left
	return count, count.Delivered+leftAlone == count.Sites, nil
}

// isSameProgress reports whether two progress messages have the same counts, revision and note.
func isSameProgress(x, y *adminv1.PublishResponse) bool {
	return x.GetCopies() == y.GetCopies() && x.GetDelivered() == y.GetDelivered() &&
		x.GetFailed() == y.GetFailed() && x.GetLeft() == y.GetLeft() &&
		x.GetBytesLeft() == y.GetBytesLeft() && x.GetSites() == y.GetSites() &&
		x.GetRevision() == y.GetRevision() && x.GetMessage() == y.GetMessage()
}

// progressNotes returns the notes for the user about a status of the ref. Some of them may be empty.
func (f *publishFollower) progressNotes(refStatus *adminv1.WhereResponse, copies copyCount) []string {
	notes := []string{urgentNote(f.rec, f.handlers.Env.Now())}

	// A site is cloned if two agents claim its name.
	for _, site := range refStatus.GetSites() {
		if causes.Exact(site.GetTrouble()) == cause.Cloned && !slices.Contains(notes, site.GetReason()) {
			notes = append(notes, site.GetReason())
		}
	}

	notes = append(notes, copies.describeTooFewRegistries(f.handlers.Desired.IsStorageShared()))
	notes = append(notes, copies.describeOfflineWait())
	for _, push := range refStatus.GetUnpublished() {
		notes = append(notes, overview.DescribePush(push).GetText())
	}

	// Mention the registries that can't be read. A polled registry counts as unread only because it sends no
	// notifications. It is not mentioned, since the caller knows what was pushed.
	var unreadable []*treev1.UnreadRegistry
	for _, unread := range refStatus.GetUnread() {
		if !unread.GetPolled() {
			unreadable = append(unreadable, unread)
		}
	}
	notes = append(notes, overview.DescribeUnread(unreadable)...)
	notes = append(notes, refStatus.GetNotes()...)

	if f.isOvertaken(refStatus) {
		notes = append(notes, fmt.Sprintf("superseded by %s as revision %d, whose progress is shown",
			refStatus.GetDigest(), refStatus.GetRevision()))
	}
	return notes
}

// joinNotes joins the notes that are not empty into one message. It may modify the slice of notes.
func joinNotes(notes ...string) string {
	return strings.Join(slices.DeleteFunc(notes, func(s string) bool { return s == "" }), "; ")
}
