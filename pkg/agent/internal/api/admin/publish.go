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
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/waitgoal"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/keeper"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/pins"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/registry"
)

// PublishHandlers publish tags and pin digests.
type PublishHandlers struct {
	*Base
	Registry  *local.Registry // nil at a witness
	Desired   *desired.View
	Refs      *refs.Table
	Queue     *queue.Queue
	Content   *source.Local
	History   *history.History
	Pins      *pins.Pinner
	Publisher *publish.Publisher
	Groups    *GroupHandlers
	Explainer *causes.Explainer
	Tracer    telemetry.Tracer
}

// errNothingNew means that this site's registry has no unpublished push of a ref.
var errNothingNew = errors.New("nothing here that is not published")

// Publish implements adminv1.AdminServiceServer.
func (s *PublishHandlers) Publish(
	req *adminv1.PublishRequest, stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	ctx := stream.Context()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}
	if err := waitgoal.Check(req.GetGoal()); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	if s.Config.Headquarters() {
		switch {
		case len(req.GetImageIds()) > 0: // first, since the guard leaves the repositories of such a request to it
			if err := s.Router.Sync(ctx); err != nil {
				return err
			}
			return s.pin(req, catalog.Ref{}, actor, stream)
		case req.GetExisting():
			return s.listExisting(req, actor, stream)
		case req.GetLook() != "":
			p, err := s.Look(ctx, req.GetLook())
			if err != nil {
				return err
			}
			return stream.Send(p)
		}
	}
	ref, err := refToPublish(req)
	if err != nil && !req.GetExisting() && len(req.GetImageIds()) == 0 {
		return err
	}
	if err := s.headquarters("publish"); err != nil {
		return err
	}
	if err := s.Router.Sync(ctx); err != nil {
		return err // what is here may have been replaced long ago
	}
	want := wantedDigest(req)
	if pinned := catalog.PinnedDigest(ref.Tag); pinned != "" {
		if want != "" && want != pinned {
			return overview.OtherDigest(ref, want, pinned)
		}
		return s.pin(req, ref, actor, stream)
	}
	if req.GetPinFor() != nil {
		return status.Errorf(codes.InvalidArgument, "%s is a tag, and only a digest can be pinned for a time", ref)
	}
	settings := s.Node.Catalog().Settings()
	if settings == nil {
		return overview.NoSettings()
	}
	if !desired.Publishable(settings.GetPublish(), ref) {
		return overview.NotPublishable(ref)
	}
	return s.publishTag(req, ref, actor, stream)
}

// publishTag publishes the push of a tag, at the member whose registry has it.
func (s *PublishHandlers) publishTag(
	req *adminv1.PublishRequest, ref catalog.Ref, actor string, stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	ctx := stream.Context()
	relay := func(site string) error {
		from, err := s.Router.Site(ctx, site).Publish(peers.OnBehalf(ctx, actor), req)
		return route.Relay(from, err, stream.Send)
	}
	if other, worksHere := s.otherReader(ctx); other != "" && !worksHere {
		return relay(other)
	}
	if mayBePushedElsewhere(ctx, req) {
		site, err := s.findPush(ctx, ref, actor)
		if err != nil {
			return err
		}
		if site != "" {
			return relay(site)
		}
	}
	ctx = s.Tracer.Join(ctx, peers.CallerTrace(ctx))
	rec, err := s.publishScanned(ctx, req, ref, actor, stream.Send)
	if errors.Is(err, errNothingNew) || errors.As(err, new(*causes.IncompleteError)) {
		return s.publishElsewhere(req, ref, actor, stream, err)
	}
	if err != nil {
		if other := s.fallbackReader(ctx); other != "" { // this member may have lost its way to the registry just now
			return relay(other)
		}
		return err
	}
	s.Tracer.LinkTrace(ctx, ref, rec)
	if req.GetWait() { // for the signature, too, of which no notification may have come
		signature := catalog.Ref{Repository: ref.Repository, Tag: catalog.SignatureTags(rec.GetTarget().GetDigest())[0]}
		if _, err := s.PublishHere(ctx, signature, "", actor); err != nil && !errors.Is(err, errNothingNew) {
			return status.Errorf(status.Code(err), "%s is published, but not its signature: %s", ref, status.Convert(err).Message())
		}
	}
	return s.followPublish(ctx, req, ref, rec, stream)
}

// scanPoll is the time between two attempts to publish an image that Harbor is scanning.
const scanPoll = 2 * time.Second

// publishScanned is PublishHere for a request. One that waits also waits for Harbor's scan, since a pipeline publishes
// right after its push. Any other refusal needs a person, and ends the request.
func (s *PublishHandlers) publishScanned(
	ctx context.Context, req *adminv1.PublishRequest, ref catalog.Ref, actor string,
	send func(*adminv1.PublishResponse) error,
) (*catalogv1.Record, error) {
	for first := true; ; first = false {
		rec, err := s.PublishHere(ctx, ref, wantedDigest(req), actor)
		if !req.GetWait() || !isPullRule(err) || !s.Registry.AwaitsScan(ctx, ref, err) {
			return rec, err
		}
		if first {
			if err := send(&adminv1.PublishResponse{Ref: ref.String(), Message: "Harbor is scanning the image"}); err != nil {
				return nil, err
			}
		}
		if !wait.Sleep(ctx, scanPoll) {
			return nil, ctx.Err()
		}
	}
}

// isPullRule reports whether an error of PublishHere says that the registry refuses to serve the image.
func isPullRule(err error) bool {
	return slices.ContainsFunc(status.Convert(err).Details(), func(detail any) bool {
		t, _ := detail.(*treev1.Trouble)
		return causes.IsPullRule(t)
	})
}

// refToPublish returns the ref of a request, without the digest that it must have.
func refToPublish(req *adminv1.PublishRequest) (catalog.Ref, error) {
	if req.GetExactRef() == "" {
		return overview.ParseRef(req.GetRef())
	}
	name, digest, _ := strings.Cut(req.GetExactRef(), "@")
	if !registry.ValidDigest(digest) {
		return catalog.Ref{}, status.Errorf(codes.InvalidArgument, "%q is not REPOSITORY:TAG@DIGEST", req.GetExactRef())
	}
	return overview.ParseRef(name)
}

// wantedDigest returns the digest that the tag of a request must have. It is empty if any will do.
func wantedDigest(req *adminv1.PublishRequest) string {
	_, digest, _ := strings.Cut(req.GetExactRef(), "@")
	return digest
}

// PublishHere publishes what this site's registry has, which must be the digest want unless that is empty. It returns
// errNothingNew if that is published already.
func (s *PublishHandlers) PublishHere(
	ctx context.Context, ref catalog.Ref, want, actor string,
) (*catalogv1.Record, error) {
	if s.Registry == nil {
		return nil, errNothingNew
	}
	got, err := keeper.WhileChanged(ctx, s.Env, s.Node.DiskTrouble, func() (*catalogv1.Record,
		error) {
		return s.publishOnce(ctx, ref, want, actor)
	})
	if errors.Is(err, errNothingNew) {
		return nil, err
	}
	return got, s.Explainer.CallerError(ctx, ref, err)
}

// publishOnce makes one attempt. No worker may have the ref meanwhile: it could put what it delivers over what is
// published here, and this site would take its own change for a later push.
func (s *PublishHandlers) publishOnce(
	ctx context.Context, ref catalog.Ref, want, actor string,
) (*catalogv1.Record, error) {
	release, err := s.Queue.Reserve(ctx, ref)
	if err != nil {
		return nil, err
	}
	defer release()
	observedAt := s.Env.Now()
	observed, err := s.Registry.Observe(ctx, ref)
	if errors.Is(err, registry.ErrProxyCache) {
		return nil, fmt.Errorf("%w: %w", errNothingNew, err)
	}
	if err != nil {
		return nil, err
	}
	if s.Publisher.Announced.Expects(queue.KeyOf(ref), observed) {
		return nil, causes.ErrChanged // the registry is about to show another push
	}
	_, rec := s.Desired.Record(ref)
	if observed == "" {
		return nil, errNothingNew
	}
	st, err := s.Refs.Stored(ref)
	if err != nil {
		return nil, err
	}
	if done, err := s.Publisher.RecoverOverwritten(ctx, ref, rec, st, observed); err != nil {
		return nil, err
	} else if done {
		return nil, causes.ErrChanged // an earlier push was published first
	}
	if rec != nil && !rec.GetDeleted() && !catalog.Expired(rec) && rec.GetTarget().GetDigest() == observed {
		if want != "" && want != observed {
			return nil, errNothingNew // another site may have the push
		}
		return rec, nil
	}
	v := reconcile.Merge(s.History.MergeInput(ref, rec, st, observed))
	if v.Action == reconcile.Deliver || v.Action == reconcile.Conflict {
		return nil, errNothingNew // the catalog is newer; another site may have a push
	}
	if want != "" && want != observed {
		return nil, overview.OtherDigest(ref, want, observed)
	}
	return s.Publisher.Publish(ctx, ref, observed, rec, actor, observedAt)
}

// publishElsewhere asks the other members, unless one of them has forwarded the call. here is why this site can't
// publish the ref.
func (s *PublishHandlers) publishElsewhere(
	req *adminv1.PublishRequest, ref catalog.Ref, actor string,
	stream grpc.ServerStreamingServer[adminv1.PublishResponse], here error,
) error {
	ctx := stream.Context()
	notFound := status.Errorf(codes.NotFound, "no registry of headquarters that answers has %s; push it first%s",
		ref, overview.HostHint(ref))
	if incomplete := new(causes.IncompleteError); errors.As(here, &incomplete) {
		notFound = incomplete.GRPCStatus().Err()
	}
	if errors.Is(here, registry.ErrProxyCache) {
		notFound = status.Errorf(codes.NotFound,
			"%s is in a proxy-cache project, from which nothing is published; push the image to another project", ref)
	}
	if peers.Forwarded(ctx) {
		return notFound
	}
	want, older := wantedDigest(req), ""
	for _, m := range s.otherMembers() {
		from, err := s.Router.Member(ctx, m.Addr).Publish(peers.OnBehalf(ctx, actor), req)
		err = route.Relay(from, err, stream.Send)
		if c := status.Code(err); c == codes.InvalidArgument && want != "" { // an older agent sees no ref
			older = m.Site
		} else if c != codes.NotFound && c != codes.Unavailable {
			return err
		}
	}
	if record, desired := s.Desired.Record(ref); catalog.Expired(record) {
		return overview.Expired(ref)
	} else if older != "" && catalog.TagDigest(desired) != want {
		return status.Errorf(codes.FailedPrecondition, "%s may have this push, but its agent is too old to compare the "+
			"digest; upgrade it, or publish %s without the digest", older, ref)
	} else if desired != nil && !desired.GetDeleted() {
		return s.followPublish(ctx, req, ref, desired, stream) // it is published already
	}
	return notFound
}

// followPublish reports the progress of a record until it has its copies and, if the request says so, is everywhere.
func (s *PublishHandlers) followPublish(
	ctx context.Context, req *adminv1.PublishRequest, ref catalog.Ref, rec *catalogv1.Record,
	stream grpc.ServerStreamingServer[adminv1.PublishResponse],
) error {
	want := wantedDigest(req)
	if has := rec.GetTarget().GetDigest(); want != "" && want != has && !catalog.IsPin(rec) {
		return overview.OtherDigest(ref, want, has)
	}
	root, err := s.Router.Root(ctx, route.Call{})
	if err == nil && req.GetUrgent() {
		rec, err = s.raise(ctx, rec)
	}
	if err != nil {
		return err
	}
	f := &publishFollower{handlers: s, ref: ref, rec: rec, wait: req.GetWait(), exact: want != "", send: stream.Send,
		goal: req.GetGoal(), deliveredAt: map[string]*timestamppb.Timestamp{}}
	where := &adminv1.WhereRequest{Ref: ref.String(), Watch: true, Reported: !req.GetWait()}
	if root != nil {
		wctx, cancel := context.WithCancel(ctx)
		defer cancel()
		from, err := root.Where(wctx, where)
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
	p := f.handlers.publishProgress(f.rec, w)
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
	if f.last != nil && !p.GetDone() && samePublish(f.last, p) {
		return nil
	}
	f.last = p
	if err := f.send(p); err != nil || !p.GetDone() {
		return err
	}
	return errPublishDone
}

func samePublish(x, y *adminv1.PublishResponse) bool {
	return x.GetCopies() == y.GetCopies() && x.GetDelivered() == y.GetDelivered() &&
		x.GetFailed() == y.GetFailed() && x.GetLeft() == y.GetLeft() &&
		x.GetBytesLeft() == y.GetBytesLeft() && x.GetSites() == y.GetSites() &&
		x.GetRevision() == y.GetRevision() && x.GetMessage() == y.GetMessage()
}

// publishProgress counts the sites in the status of a ref.
func (s *PublishHandlers) publishProgress(rec *catalogv1.Record, w *adminv1.WhereResponse) *adminv1.PublishResponse {
	out := &adminv1.PublishResponse{Ref: w.GetRef(), Digest: rec.GetTarget().GetDigest(), Revision: rec.GetRevision()}
	var count states.Count
	copies := map[string]bool{} // by storage at headquarters that can have the content: whether it has it
	for _, site := range w.GetSites() {
		if states.Of(site) == states.Unsubscribed {
			continue
		}
		count.Add(states.Of(site))
		out.BytesLeft += site.GetBytesLeft()
		mayHaveCopy := site.GetGroup() == s.Config.Group && !states.Of(site).Left()
		if mayHaveCopy && !s.Desired.ProbablySharesWith(site.GetSite()) {
			storage := s.Desired.Storage(site.GetSite())
			copies[storage] = copies[storage] || states.Of(site) == states.Delivered
		}
	}
	setCounts(out, count)
	for _, has := range copies {
		if has {
			out.Copies++
		}
	}
	out.Urgent = catalog.Urgent(rec, s.Env.Now())
	notes := []string{urgentNote(rec, s.Env.Now())}
	for _, site := range w.GetSites() {
		if causes.Exact(site.GetTrouble()) == causes.CauseCloned && !slices.Contains(notes, site.GetReason()) {
			notes = append(notes, site.GetReason())
		}
	}
	want := s.Node.Catalog().Settings().GetPublish().GetCopies()
	out.CopiesWanted = min(want, uint32(len(copies)))
	// The result has the number of copies. With the default, one registry is a normal setup and needs no note.
	if out.GetCopiesWanted() < want && (want > config.DefaultCopies || len(copies) == 0) {
		note := fmt.Sprintf("publish.copies is %d, but headquarters has %s that can have it", want,
			phrase.Count(len(copies), "registry", "registries"))
		if s.Desired.Shared() {
			note += ", those that share a storage counted once"
		}
		notes = append(notes, note)
	}
	// A newer push that is not published, and registries that can't be read. Those that send no notifications are left
	// out: whoever publishes knows what was pushed.
	for _, push := range w.GetUnpublished() {
		notes = append(notes, overview.DescribePush(push).GetText())
	}
	unread := slices.DeleteFunc(slices.Clone(w.GetUnread()), (*treev1.UnreadRegistry).GetPolled)
	notes = append(append(notes, overview.DescribeUnread(unread)...), w.GetNotes()...)
	out.Message = joinNotes(notes...)
	return out
}

func setCounts(p *adminv1.PublishResponse, c states.Count) {
	p.Sites, p.Delivered, p.Failed, p.Left = uint32(c.Sites), uint32(c.Delivered), uint32(c.Failed), uint32(c.Left)
}

func joinNotes(notes ...string) string {
	return strings.Join(slices.DeleteFunc(notes, func(s string) bool { return s == "" }), "; ")
}
