package admin

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/view"
)

// baseOf returns the base of an agent that never runs. It has only a configuration and events.
func baseOf(site, group string) *Base {
	return &Base{Config: &config.Config{Site: site, Group: group}, Events: telemetry.NewEvents(nil, site, nil), Node: new(member.Member)}
}

// TestAsking_Fresh: whether an event is new depends on the clock of its site alone. A report that a site
// can't be reached hides none of the events of its sender.
func TestAsking_Fresh(t *testing.T) {
	begin := time.Date(2026, 11, 25, 8, 0, 0, 0, time.UTC)
	at := func(site, reason string, seconds int) *adminv1.EventsResponse {
		return &adminv1.EventsResponse{Site: site, Reason: reason,
			Time: timestamppb.New(begin.Add(time.Duration(seconds) * time.Second))}
	}
	x := &eventQuery{notAskedAt: map[string]time.Time{}}
	for i, c := range []struct {
		ev   *adminv1.EventsResponse
		want bool
	}{
		{at("gd-a", "Delivered", 0), true},
		{at("gd-a", "Delivered", 0), false}, // gathered, then followed
		{at("sz-a", "Delivered", -3600), true},
		{at("sz-a", "Failed", -3599), true},    // its clock is an hour slow
		{at("gd-a", view.NotAsked, 8), true},   // a city did not respond
		{at("gd-a", "Failed", 3), true},        // meanwhile
		{at("gd-a", view.NotAsked, 16), false}, // gathered, then followed
		{at("sz-a", view.NotAsked, 16), true},  // another site reports it
		{at("gd-a", "Failed", 2), false},
		{at("gd-a", view.NotAsked, 16), false},
		{at("gd-a", view.NotAsked, 33), true},
	} {
		if got := x.recordIfNew(c.ev); got != c.want {
			t.Errorf("%d, %v: %t", i, c.ev, got)
		}
	}
}

// TestInOrder: events are sorted by time, but those of one site stay in their order, even if its clock was
// set back.
func TestInOrder(t *testing.T) {
	begin := time.Date(2026, 11, 25, 8, 0, 0, 0, time.UTC)
	at := func(site, message string, seconds int) *adminv1.EventsResponse {
		return &adminv1.EventsResponse{Site: site, Message: message,
			Time: timestamppb.New(begin.Add(time.Duration(seconds) * time.Second))}
	}
	missing := at("sz-a", "4", 25)
	missing.Reason = view.NotAsked
	list := sortEvents([]*adminv1.EventsResponse{
		missing, at("gd-a", "1", 10), at("gd-a", "2", -3600), at("gd-a", "5", 30), at("sz-a", "0", 5), at("sz-a", "3", 20),
	})
	for i, ev := range list {
		if ev.GetMessage() != fmt.Sprint(i) {
			t.Errorf("%d: %v", i, ev)
		}
	}
}

// TestSubject_Concerns: agents of older versions return all their events, whatever the request asks for.
func TestSubject_Concerns(t *testing.T) {
	places := map[string]string{"gd-a": "hq/gd", "sz-a": "hq/gd/sz"}
	for _, c := range []struct {
		x    subject
		ev   *adminv1.EventsResponse
		want bool
	}{
		{subject{kind: kindRef, name: "app:1"}, &adminv1.EventsResponse{Site: "sz-a", Ref: "app:1"}, true},
		{subject{kind: kindRef, name: "app:1"}, &adminv1.EventsResponse{Site: "sz-a", Ref: "app:2"}, false},
		{subject{kind: kindSite, name: "sz-a"}, &adminv1.EventsResponse{Site: "sz-a"}, true},
		{subject{kind: kindSite, name: "sz-a"}, &adminv1.EventsResponse{Site: "gd-a"}, false},
		{subject{kind: kindSite, name: "sz-a"}, &adminv1.EventsResponse{Site: "gd-a", Reason: view.NotAsked}, true},
		{subject{kind: kindGroup, name: "hq/gd/sz"}, &adminv1.EventsResponse{Site: "sz-a"}, true},
		{subject{kind: kindGroup, name: "hq/gd/sz"}, &adminv1.EventsResponse{Site: "gd-a"}, false},
		{subject{kind: kindGroup, name: "hq/gd/sz"}, &adminv1.EventsResponse{Site: "gd-a", Reason: view.NotAsked}, true},
		{subject{kind: kindGroup, name: "hq/gd/sz"}, &adminv1.EventsResponse{Site: "sz-new"}, true},
	} {
		if got := c.x.concerns(c.ev, places); got != c.want {
			t.Errorf("%v, %v: %t", c.x, c.ev, got)
		}
	}
}

// noEvents is the stream of a call that sends nothing.
type noEvents struct {
	grpc.ServerStreamingServer[adminv1.EventsResponse]
	ctx context.Context
}

func (s noEvents) Context() context.Context { return s.ctx }

// TestAboveAdmin_Events: a group above may only request the events of something, and not all events of an
// agent.
func TestAboveAdmin_Events(t *testing.T) {
	for _, req := range []*adminv1.EventsRequest{{}, {Follow: true}, {Here: true}} {
		if err := (&EventHandlers{Base: &Base{Tunnel: true}}).Events(req, noEvents{ctx: t.Context()}); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%v: %v", req, err)
		}
	}
}

// TestAsking_Down: that an agent can't be asked is reported once, in plain words, although it is asked for its past events
// and then again and again for new ones.
func TestAsking_Down(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		asked := 0
		down := &eventSource{group: "hq", site: "hq-z", ask: func(context.Context, bool, func(*adminv1.EventsResponse) error) error {
			if asked++; asked == 4 {
				cancel()
			}
			return status.Error(codes.Unavailable, "127.0.0.1:1: connection refused")
		}}
		q := newEventQuery(baseOf("hq-a", "hq"), subject{kind: kindGroup, name: "hq"}, nil)
		if got := q.gather(ctx, []*eventSource{down}); len(got) != 1 || got[0].GetMessage() != "the events of hq-z are not among these: 127.0.0.1:1: connection refused" {
			t.Errorf("%v", got)
		}
		if err := q.followSource(ctx, down, func(ev *adminv1.EventsResponse) error {
			t.Errorf("reported again: %v", ev)
			return nil
		}); ctx.Err() == nil {
			t.Error(err)
		}
	})
}

// TestAsking_AnotherWay: a province is unreachable for a while, so its city is reached by another route,
// and sends all its events again. Each event is shown once and in order. The old route is not followed
// while there is a new one, and its failure is reported once.
func TestAsking_AnotherWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		city := baseOf("fs-a", "hq/gd/fs")
		follows := map[string]int{}
		var mu sync.Mutex
		away := map[string]bool{}
		set := func(group string, lost bool) {
			mu.Lock()
			defer mu.Unlock()
			away[group] = lost
		}
		at := func(group string) *eventSource {
			return &eventSource{group: group, ask: func(ctx context.Context, follow bool, send func(*adminv1.EventsResponse) error) error {
				mu.Lock()
				lost := away[group]
				follows[group]++
				mu.Unlock()
				defer func() {
					mu.Lock()
					follows[group]--
					mu.Unlock()
				}()
				if lost {
					return status.Error(codes.Unavailable, "gone")
				}
				return sendOwnEvents(ctx, city.Events, follow, "", send)
			}}
		}
		var ways atomic.Pointer[[]*eventSource]
		reached := func(by ...*eventSource) { ways.Store(&by) }
		province, direct := at("hq/gd"), at("hq/gd/fs")
		q := &eventQuery{
			base: baseOf("hq-a", "hq"), subject: subject{kind: kindSite, name: "fs-a"},
			notAskedAt:     map[string]time.Time{},
			currentSources: func() []*eventSource { return *ways.Load() }, isLeader: func() bool { return true },
		}
		var came []string
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		reached(province)
		events := 0
		happen := func(n int) {
			for range n {
				city.Events.Normal("Delivered", "app:1", fmt.Sprint(events))
				events++
			}
		}
		happen(3)
		go func() {
			done <- q.run(ctx, true, func(ev *adminv1.EventsResponse) error { // calls are serialised
				came = append(came, ev.GetReason()+" "+ev.GetMessage())
				return nil
			})
		}()
		pass := func() {
			time.Sleep(3 * retryInterval)
			synctest.Wait()
		}
		pass()
		set("hq/gd", true)
		reached(direct)
		happen(2)
		pass()
		if follows["hq/gd"] != 0 || follows["hq/gd/fs"] != 1 {
			t.Errorf("the city is attached to headquarters; followed: %v", follows)
		}
		set("hq/gd", false)
		reached(direct, province)
		pass()
		happen(2)
		pass()
		set("hq/gd/fs", true)
		reached(province)
		happen(2)
		pass()
		if follows["hq/gd"] != 1 || follows["hq/gd/fs"] != 0 {
			t.Errorf("the city is attached to its province; followed: %v", follows)
		}
		cancel()
		<-done
		var want []string
		for i := range events {
			want = append(want, fmt.Sprint("Delivered ", i))
		}
		if diff := cmp.Diff(want, came); diff != "" {
			t.Error(diff)
		}
	})
}

// TestAsking_Way: a group that is not attached keeps its last route until it has a new one.
func TestAsking_Way(t *testing.T) {
	q := &eventQuery{attachedGroupOf: map[string]string{}}
	for i, c := range []struct{ group, attached, want string }{
		{"hq/gd/fs", "", "hq/gd/fs"},
		{"hq/gd/fs", "hq/gd", "hq/gd"},
		{"hq/gd/fs", "", "hq/gd"},
		{"hq/gd", "", "hq/gd"},
		{"hq/gd/fs", "hq/gd/fs", "hq/gd/fs"},
		{"hq/gd/fs", "", "hq/gd/fs"},
		{"hq/gd/fs", "hq/gd", "hq/gd"},
	} {
		if got := q.attachedGroupFor(c.group, func(string) (tree.Tunnel, bool) { return tree.Tunnel{Group: c.attached}, c.attached != "" }); got != c.want {
			t.Errorf("%d: %s, want %s", i, got, c.want)
		}
	}
}
