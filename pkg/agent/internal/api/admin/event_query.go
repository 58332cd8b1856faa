package admin

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/region"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/view"
)

// eventSource is an agent of this group, or a group below, that has events about a subject.
type eventSource struct {
	group string
	site  string // empty for a group below, which is asked through its leader

	// ask passes the source's past events to send. If follow is true, it then continues with new events.
	ask func(ctx context.Context, follow bool, send sendEvent) error
}

// key returns a string that identifies the source.
func (src *eventSource) key() string { return src.group + " " + src.site }

// eventQuery collects the events about a subject (a group, a site or a ref) from all its sources. Each agent
// stores only its own events. So the leader asks the members of its group, and the attached groups. An
// attached group is one that is connected directly to this leader, and it answers for all groups below it. For
// example, hq asks hq/gd for the events of hq/gd/sz.
//
// A source sends its past events again whenever it is asked again, for example over a new route. The query
// recognizes these duplicates and drops them. If a source can't be asked, the query reports that in an event
// of its own, with the reason view.NotAsked.
//
// run is the entry point. It calls gather for the past events, and follow for new ones.
type eventQuery struct {
	base    *Base
	subject subject
	// region is the part of the tree that the caller may view. Only its sites are asked.
	region *region.Region

	// attachedGroupOf maps each group below to the attached group through which it was last reached.
	attachedGroupOf map[string]string
	// currentSources returns the sources that exist at the time of the call.
	currentSources func() []*eventSource
	// isLeader reports whether this agent is still the leader.
	isLeader func() bool

	// mu guards the fields below. It is held while an event is sent, so that the events of a site stay in order
	// even if they arrive over several routes.
	mu sync.Mutex
	// cursor tracks which events have been sent.
	cursor view.EventCursor
	// notAskedAt has the time of the last report that a source could not be asked, by site and message.
	notAskedAt map[string]time.Time
}

// newEventQuery returns a query for the events about a subject, from the sites in the caller's region.
func newEventQuery(s *Base, subj subject, callerRegion *region.Region) *eventQuery {
	q := &eventQuery{
		base:            s,
		subject:         subj,
		region:          callerRegion,
		attachedGroupOf: map[string]string{},
		isLeader:        s.Node.IsRoot,
		notAskedAt:      map[string]time.Time{},
	}
	q.currentSources = func() []*eventSource { return q.sources(s.Node.Health()) }
	return q
}

// sendIfNew sends an event, unless it is a duplicate.
func (q *eventQuery) sendIfNew(ev *adminv1.EventsResponse, send sendEvent) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.recordIfNew(ev) {
		return nil
	}
	return send(ev)
}

// recordIfNew records an event, and reports whether it is new. The caller must hold q.mu.
func (q *eventQuery) recordIfNew(ev *adminv1.EventsResponse) (isNew bool) {
	// A NotAsked event is new unless the same failure was seen within notAskedRepeatInterval. Such an event must
	// not move the cursor, because earlier events of its site may still arrive.
	if ev.GetReason() == view.NotAsked {
		key := ev.GetSite() + " " + ev.GetMessage()
		at := ev.GetTime().AsTime()
		previous, wasReported := q.notAskedAt[key]
		q.notAskedAt[key] = at
		return !wasReported || at.Sub(previous) > notAskedRepeatInterval
	}

	// Before reports whether the cursor is before ev, which means that ev has not been sent yet.
	if !q.cursor.Before(ev) {
		return false
	}
	q.cursor.Note(ev)
	return true
}

// sources returns the sources of events about the subject. They can be this agent, other members of its group,
// and the attached groups through which the groups below are reached.
func (q *eventQuery) sources(health tree.HealthView) (out []*eventSource) {
	groupOfSite := map[string]string{}
	for _, h := range health.Sites {
		groupOfSite[h.GetSite()] = h.GetGroup()
	}
	isRelevant := func(ev *adminv1.EventsResponse) bool { return q.subject.concerns(ev, groupOfSite) }

	hasSource := map[string]bool{} // by attached group
	for _, h := range health.Sites {
		group := h.GetGroup()
		site := h.GetSite()
		if !q.mayHaveEvents(group, site) || !q.region.Has(group) {
			continue
		}

		if site == q.base.Config.Site || group == q.base.Config.Group {
			out = append(out, q.memberSource(group, site, isRelevant))
			continue
		}

		// One source covers all sites that are reached through the same attached group.
		attachedGroup := q.attachedGroupFor(group, q.base.Node.Toward)
		if !hasSource[attachedGroup] {
			hasSource[attachedGroup] = true
			out = append(out, q.attachedGroupSource(attachedGroup, isRelevant))
		}
	}
	return out
}

// mayHaveEvents reports whether a site of the given group may have events about the subject.
func (q *eventQuery) mayHaveEvents(group, site string) bool {
	switch q.subject.kind {
	case kindSite:
		return site == q.subject.name
	case kindGroup:
		return group == q.subject.name
	default:
		return true // Any site may have events about a ref.
	}
}

// memberSource returns the source for a member of this group, which may be this agent.
func (q *eventQuery) memberSource(group, site string, isRelevant func(*adminv1.EventsResponse) bool) *eventSource {
	// All events of the member are wanted, unless the subject is a ref.
	onlyRef := ""
	if q.subject.kind == kindRef {
		onlyRef = q.subject.name
	}

	return &eventSource{
		group: group,
		site:  site,
		ask: func(ctx context.Context, follow bool, send sendEvent) error {
			if site == q.base.Config.Site {
				return sendOwnEvents(ctx, q.base.Events, follow, onlyRef, send)
			}
			req := &adminv1.EventsRequest{Follow: follow, Of: onlyRef, Here: true}
			return relayEvents(ctx, q.base.Router.Site(ctx, site), req, isRelevant, send)
		},
	}
}

// attachedGroupSource returns the source for an attached group, whose leader collects the events of its own
// subtree.
func (q *eventQuery) attachedGroupSource(attachedGroup string, isRelevant func(*adminv1.EventsResponse) bool) *eventSource {
	return &eventSource{
		group: attachedGroup,
		ask: func(ctx context.Context, follow bool, send sendEvent) error {
			req := &adminv1.EventsRequest{Follow: follow, Of: q.subject.String()}
			err := relayEvents(ctx, q.base.Router.Group(attachedGroup), req, isRelevant, send)
			if q.subject.kind == kindRef && status.Code(err) == codes.NotFound {
				return nil // The group does not subscribe to the ref.
			}
			return err
		},
	}
}

// attachedGroupFor returns the attached group through which a group below is reached, and remembers it. If there
// is no route now, it returns the remembered group, or else group itself. A source thus keeps its name when it
// becomes unreachable, and is reported only once. toward looks up the tunnel that leads to a group.
func (q *eventQuery) attachedGroupFor(group string, toward func(string) (tree.Tunnel, bool)) string {
	if t, ok := toward(group); ok {
		q.attachedGroupOf[group] = t.Group
	}
	return cmp.Or(q.attachedGroupOf[group], group)
}

// concerns reports whether an event is about the subject. This filter is needed because older agents ignore
// the subject of a request, and send all their events. groupOfSite maps each known site to its group.
func (x subject) concerns(ev *adminv1.EventsResponse, groupOfSite map[string]string) bool {
	if x.kind == kindRef {
		return telemetry.Concerns(ev, x.name)
	}
	if ev.GetReason() == view.NotAsked {
		// Always keep a NotAsked event. It names the agent that asked, so its site can't be compared with the
		// subject.
		return true
	}
	if x.kind == kindSite {
		return ev.GetSite() == x.name
	}

	// The subject is a group. An event of an unknown site is kept, too.
	group, known := groupOfSite[ev.GetSite()]
	return !known || group == x.name
}

// relayEvents requests events from another agent, and sends those for which isRelevant returns true.
func relayEvents(
	ctx context.Context, client adminv1.AdminServiceClient, req *adminv1.EventsRequest,
	isRelevant func(*adminv1.EventsResponse) bool, send sendEvent,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	from, err := client.Events(ctx, req)
	return route.Relay(from, err, func(ev *adminv1.EventsResponse) error {
		if !isRelevant(ev) {
			return nil
		}
		return send(ev)
	})
}

// run sends the past events of all sources, ordered by time. If follow is true, it then sends each new event.
// A source that can't be asked is reported by an event with the reason view.NotAsked, and is asked again while
// following.
func (q *eventQuery) run(ctx context.Context, follow bool, send sendEvent) error {
	for _, ev := range q.gather(ctx, q.currentSources()) {
		if err := send(ev); err != nil {
			return err
		}
	}
	if !follow {
		return nil
	}
	return q.follow(ctx, send)
}

// follow sends the new events of all sources, with one goroutine for each. Groups attach and detach over time,
// so it updates the set of sources periodically. It fails when this agent is no longer the leader, because the
// groups below then connect to another member.
func (q *eventQuery) follow(ctx context.Context, send sendEvent) error {
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error {
		followed := map[string]context.CancelFunc{}
		for {
			q.updateFollowed(ctx, tasks, followed, send)
			if !wait.Sleep(ctx, retryInterval) {
				return ctx.Err()
			}
			if !q.isLeader() {
				return status.Errorf(codes.Unavailable, "%s is no longer the root of %s",
					q.base.Config.Site, q.base.Config.Group)
			}
		}
	})
	return tasks.Wait()
}

// updateFollowed starts following the sources that are new, and stops following those that no longer exist.
// followed maps the key of each followed source to the function that stops it.
func (q *eventQuery) updateFollowed(
	ctx context.Context, tasks *errgroup.Group, followed map[string]context.CancelFunc, send sendEvent,
) {
	exists := map[string]bool{}
	for _, source := range q.currentSources() {
		exists[source.key()] = true
		if followed[source.key()] == nil {
			followed[source.key()] = q.startFollowing(ctx, tasks, source, send)
		}
	}

	for key, stop := range followed {
		if !exists[key] {
			stop()
			delete(followed, key)
		}
	}
}

// startFollowing follows one source in a new task, and returns the function that stops it. Stopping the source
// does not fail the task, so the other sources continue.
func (q *eventQuery) startFollowing(
	ctx context.Context, tasks *errgroup.Group, source *eventSource, send sendEvent,
) context.CancelFunc {
	sourceCtx, stop := context.WithCancel(ctx)
	tasks.Go(func() error {
		defer stop()
		err := q.followSource(sourceCtx, source, send)
		onlySourceWasStopped := sourceCtx.Err() != nil && ctx.Err() == nil
		if onlySourceWasStopped {
			return nil
		}
		return err
	})
	return stop
}

// followSource sends the new events of one source, until ctx ends or sending fails. Whenever the source's stream
// ends, it asks again after a pause. It reports a failure only once, until the error changes or an event arrives.
func (q *eventQuery) followSource(ctx context.Context, source *eventSource, send sendEvent) error {
	lastFailure := ""
	for {
		// Keep the two kinds of errors apart. An error of the source is retried, but an error of send is final.
		var sendErr error
		askErr := source.ask(ctx, true /* follow */, func(ev *adminv1.EventsResponse) error {
			lastFailure = ""
			sendErr = q.sendIfNew(ev, send)
			return sendErr
		})
		if sendErr != nil {
			return sendErr
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}

		if askErr != nil && lastFailure != wording.Of(askErr) {
			lastFailure = wording.Of(askErr)
			if err := q.sendIfNew(q.notAskedEvent(source, askErr), send); err != nil {
				return err
			}
		}

		if !wait.Sleep(ctx, retryInterval) {
			return ctx.Err()
		}
	}
}

// gather returns the past events of the given sources, oldest first. A source that fails contributes an event
// with the reason view.NotAsked.
func (q *eventQuery) gather(ctx context.Context, sources []*eventSource) (out []*adminv1.EventsResponse) {
	ctx, cancel := route.WithTierTimeout(ctx, eventsTimeout)
	defer cancel()

	// sendIfNew holds q.mu while it calls collect, so the goroutines can safely append to the same slice.
	collect := func(ev *adminv1.EventsResponse) error {
		out = append(out, ev)
		return nil
	}
	collectIfNew := func(ev *adminv1.EventsResponse) error { return q.sendIfNew(ev, collect) }

	var g errgroup.Group
	g.SetLimit(route.AgentsAtOnce)
	for _, source := range sources {
		g.Go(func() error {
			if err := source.ask(ctx, false /* follow */, collectIfNew); err != nil {
				return collectIfNew(q.notAskedEvent(source, err))
			}
			return nil
		})
	}
	_ = g.Wait() // collect never fails.

	return sortEvents(out)
}

// sortEvents sorts events in place by their times, which come from the clocks of their sites, and returns the
// list. The events of one site keep their order, even if its clock was set back.
func sortEvents(list []*adminv1.EventsResponse) []*adminv1.EventsResponse {
	type timed struct {
		ev *adminv1.EventsResponse
		at time.Time
	}

	// Give each event a sort time that is not before that of the previous event of its site.
	latest := map[string]time.Time{}
	all := make([]timed, len(list))
	for i, ev := range list {
		at := ev.GetTime().AsTime()
		// A NotAsked event has the time of a failed request, and is not part of its site's sequence of events.
		if ev.GetReason() != view.NotAsked {
			if before := latest[ev.GetSite()]; at.Before(before) {
				at = before
			}
			latest[ev.GetSite()] = at
		}
		all[i] = timed{ev, at}
	}

	slices.SortStableFunc(all, func(a, b timed) int { return a.at.Compare(b.at) })
	for i, x := range all {
		list[i] = x.ev
	}
	return list
}

// notAskedEvent returns a warning event which reports that the events of a source are missing because of err.
func (q *eventQuery) notAskedEvent(source *eventSource, err error) *adminv1.EventsResponse {
	ev := &adminv1.EventsResponse{
		Time:   timestamppb.New(q.base.Env.Now()),
		First:  timestamppb.New(q.base.Env.Now()),
		Type:   "Warning",
		Reason: view.NotAsked,
		Site:   q.base.Config.Site,
		Count:  1,
	}
	ev.Message = "the events of " + cmp.Or(source.site, source.group) + " are not among these: " + wording.Of(err)
	if q.subject.kind == kindRef {
		ev.Ref = q.subject.name
	}
	return ev
}
