package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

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
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// followPublish reports the progress of a record until it has its copies and, if the request says so, is everywhere.
func (s *PublishHandlers) followPublish(
	ctx context.Context, req *adminv1.PublishRequest, ref catalog.Ref, rec *catalogv1.Record,
	stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	want := wantedDigest(req)
	if has := rec.GetTarget().GetDigest(); want != "" && want != has && !catalog.IsPin(rec) {
		return overview.OtherDigest(ref, want, has)
	}
	if req.GetUrgent() {
		raised, err := s.raise(ctx, rec)
		if err != nil {
			return err
		}
		rec = raised
	}
	if req.GetWait() {
		return s.followWithReferrers(ctx, req, rec, stream.Send)
	}
	return s.followRecord(ctx, req, rec, stream.Send)
}

// followWithReferrers first publishes the referrers of a record's image, of which no notification may have come.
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

	err = search.run(ctx, restartDeadline(ctx))
	if errors.As(err, new(*unaskedError)) {
		// The wait may include that master, so ask it again when the image has arrived.
		err = s.followRecord(ctx, req, rec, func(p *adminv1.PublishResponse) error {
			if p.GetDone() {
				p = proto.CloneOf(p)
				p.Done = false
				p.Where = nil
			}
			return send(p)
		})
		if err != nil {
			return err
		}
		err = search.run(ctx, restartDeadline(ctx))
	}
	if err != nil {
		return err
	}

	if _, now := s.Desired.Record(ref); catalog.TagDigest(now) == image && now.GetRevision() > rec.GetRevision() {
		rec = now
	}
	return s.followRecord(ctx, req, rec, func(p *adminv1.PublishResponse) error {
		p = proto.CloneOf(p) // the follower compares it with the next one
		p.Message = joinNotes(append([]string{p.GetMessage()}, search.notes...)...)
		return send(p)
	})
}

// followRecord sends the progress of a record until the request is fulfilled.
func (s *PublishHandlers) followRecord(
	ctx context.Context, req *adminv1.PublishRequest, rec *catalogv1.Record, send func(*adminv1.PublishResponse) error,
) error {
	leader, err := s.Router.Leader(ctx, route.Call{})
	if err != nil {
		return err
	}
	ref := catalog.RefOf(rec)
	f := &publishFollower{
		handlers:    s,
		ref:         ref,
		rec:         rec,
		wait:        req.GetWait(),
		exact:       wantedDigest(req) != "",
		send:        send,
		goal:        req.GetGoal(),
		deliveredAt: map[string]*timestamppb.Timestamp{},
	}
	where := &adminv1.WhereRequest{Ref: ref.String(), Watch: true, Reported: !req.GetWait()}
	if leader != nil {
		wctx, cancel := context.WithCancel(ctx)
		defer cancel()
		from, err := leader.Where(wctx, where)
		return f.result(route.Relay(from, err, f.update))
	}
	return f.result(s.Router.Repeat(ctx, true, route.RefreshInterval, func() error {
		now, ok := s.Node.Catalog().Get(ref)
		if !ok {
			return status.Errorf(codes.Aborted, "%s is no longer in the catalog", ref)
		}
		w := s.Overview.WhereNow(ctx, where, ref, now)
		if !s.Node.Roster().IsRoot {
			w.NoRoot = s.Config.Site + " is no longer the root of headquarters"
		}
		return f.update(w)
	}))
}

// publishFollower turns the status of a ref into the progress of a publish.
type publishFollower struct {
	handlers *PublishHandlers
	ref      catalog.Ref
	rec      *catalogv1.Record // that is followed
	wait     bool              // until it is everywhere
	goal     *adminv1.WaitGoal // nil: wait means every site
	exact    bool              // a later digest does not count
	send     func(*adminv1.PublishResponse) error

	last        *adminv1.PublishResponse
	deliveredAt map[string]*timestamppb.Timestamp // by site: since when it was seen to show the record
}

// errPublishDone ends the stream of a status when there is nothing more to follow.
var errPublishDone = errors.New("done")

func (f *publishFollower) result(err error) error {
	if errors.Is(err, errPublishDone) {
		return nil
	}
	return err
}

func (f *publishFollower) update(w *adminv1.WhereResponse) error {
	superseded := w.GetRevision() > f.rec.GetRevision()
	if superseded && w.GetDigest() == "" {
		return status.Errorf(codes.Aborted, "%s was deleted as revision %d before it was everywhere", f.ref,
			w.GetRevision())
	}
	for _, site := range w.GetSites() {
		if states.Of(site) != states.Delivered {
			delete(f.deliveredAt, site.GetSite())
		} else if f.deliveredAt[site.GetSite()] == nil {
			f.deliveredAt[site.GetSite()] = w.GetAsOf()
		}
	}
	copies := f.handlers.countCopies(w, f.wait && f.goal.GetSkipOffline())
	p := f.handlers.publishProgress(f.rec, w, copies)
	if superseded && w.GetDigest() != f.rec.GetTarget().GetDigest() {
		if f.exact {
			return status.Errorf(codes.Aborted, "%s was replaced by %s as revision %d before it was everywhere", f.ref,
				w.GetDigest(), w.GetRevision())
		}
		p.Message = joinNotes(p.GetMessage(),
			fmt.Sprintf("superseded by %s as revision %d, whose progress is shown", w.GetDigest(), w.GetRevision()))
	}
	ended := !f.wait || p.GetDelivered()+p.GetLeft() == p.GetSites()
	if f.wait && f.goal != nil {
		if w.GetNoRoot() != "" { // only a root knows which sites are offline; the caller asks again
			return status.Error(codes.Unavailable, w.GetNoRoot())
		}
		r := waitgoal.Judge(f.goal, w.GetSites())
		setCounts(p, r.Count)
		p.SitesWanted, ended = uint32(r.Wanted), r.Ended()
	}
	p.Done = ended && p.GetCopies() >= p.GetCopiesWanted()
	if p.GetDone() && f.wait {
		p.Where = w.GetSites()
		for _, site := range p.GetWhere() {
			if states.Of(site) == states.Delivered && site.GetSince() == nil {
				site.Since = f.deliveredAt[site.GetSite()]
			}
		}
	}
	if f.last == nil || p.GetDone() || !samePublish(f.last, p) {
		f.last = p
		if err := f.send(p); err != nil {
			return err
		}
	}
	if p.GetDone() {
		return errPublishDone
	}
	return copies.checkPossible()
}

func samePublish(x, y *adminv1.PublishResponse) bool {
	return x.GetCopies() == y.GetCopies() && x.GetDelivered() == y.GetDelivered() &&
		x.GetFailed() == y.GetFailed() && x.GetLeft() == y.GetLeft() &&
		x.GetBytesLeft() == y.GetBytesLeft() && x.GetSites() == y.GetSites() &&
		x.GetRevision() == y.GetRevision() && x.GetMessage() == y.GetMessage()
}

// publishProgress counts the sites in the status of a ref.
func (s *PublishHandlers) publishProgress(
	rec *catalogv1.Record, w *adminv1.WhereResponse, copies copyCount,
) *adminv1.PublishResponse {
	out := &adminv1.PublishResponse{Ref: w.GetRef(), Digest: rec.GetTarget().GetDigest(), Revision: rec.GetRevision()}
	var count states.Count
	for _, site := range w.GetSites() {
		if states.Of(site) == states.Unsubscribed {
			continue
		}
		count.Add(states.Of(site))
		out.BytesLeft += site.GetBytesLeft()
	}
	setCounts(out, count)
	out.Copies, out.CopiesWanted, out.CopiesBelow = uint32(copies.total()), uint32(copies.wanted()), copies.copiesBelow
	out.Urgent = catalog.Urgent(rec, s.Env.Now())
	notes := []string{urgentNote(rec, s.Env.Now())}
	for _, site := range w.GetSites() {
		if causes.Exact(site.GetTrouble()) == cause.Cloned && !slices.Contains(notes, site.GetReason()) {
			notes = append(notes, site.GetReason())
		}
	}
	notes = append(notes, copies.describeLimit(s.Desired.Shared()), copies.describeOfflineWait())
	// A newer push that is not published, and registries that can't be read. Those that send no notifications are left
	// out: the caller knows what was pushed.
	for _, push := range w.GetUnpublished() {
		notes = append(notes, overview.DescribePush(push).GetText())
	}
	unread := slices.DeleteFunc(slices.Clone(w.GetUnread()), (*treev1.UnreadRegistry).GetPolled)
	notes = append(append(notes, overview.DescribeUnread(unread)...), w.GetNotes()...)
	out.Message = joinNotes(notes...)
	return out
}

func setCounts(p *adminv1.PublishResponse, c states.Count) {
	p.Sites = uint32(c.Sites)
	p.Delivered = uint32(c.Delivered)
	p.Failed = uint32(c.Failed)
	p.Left = uint32(c.Left)
}

func joinNotes(notes ...string) string {
	return strings.Join(slices.DeleteFunc(notes, func(s string) bool { return s == "" }), "; ")
}
