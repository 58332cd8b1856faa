package main

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestWatch_GoesOnWhenAgentRestarts(t *testing.T) {
	l := listenUnix(t)
	l.(*net.UnixListener).SetUnlinkOnClose(false)
	path := l.Addr().String()
	f := func(revision uint64) *fake {
		return &fake{tree: func(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
			if err := s.Send(&adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{{Group: "hq", Revision: revision}}}); err != nil {
				return err
			}
			<-s.Context().Done()
			return s.Context().Err()
		}}
	}
	stop := serve(t, f(41), l, nil)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	out, errs := newLocked(), newLocked()
	code := make(chan int, 1)
	go func() {
		code <- run(ctx, []string{"--server", "unix:" + path, "tree", "--watch", "-o", "json"}, strings.NewReader(""), out, errs, func(string) string { return "" })
	}()
	out.await(t, `"revision":41`)
	stop()
	errs.await(t, "retrying")
	os.Remove(path)
	again, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	serve(t, f(42), again, nil)
	out.await(t, `"revision":42`)
	interrupt()
	if c := <-code; c != exitInterrupted {
		t.Errorf("exit code %d: %s", c, errs)
	}
	for line := range strings.SplitSeq(strings.TrimSpace(out.String()), "\n") {
		if !json.Valid([]byte(line)) {
			t.Errorf("not a JSON document a line: %q", line)
		}
	}
}

func TestWatch_EndsWithTimeoutAsDone(t *testing.T) {
	agent := &fake{events: func(r *adminv1.EventsRequest, s grpc.ServerStreamingServer[adminv1.EventsResponse]) error {
		if err := s.Send(&adminv1.EventsResponse{Time: timestamppb.Now(), Type: "Normal", Reason: "Published", Site: "hq-a", Ref: "app:1", Message: "revision 1", Count: 1}); err != nil || !r.GetFollow() {
			return err
		}
		<-s.Context().Done()
		return s.Context().Err()
	}}
	r := runInVirtualTime(t, agent, "events", "--follow", "--timeout", "300ms", "-o", "json")
	if r.code != exitOK || strings.Count(r.out, "\n") != 1 || !strings.Contains(r.out, `"reason":"Published"`) {
		t.Errorf("%+v", r)
	}
	if r := runInVirtualTime(t, agent, "events"); r.code != exitOK || !strings.Contains(r.out, "Published") {
		t.Errorf("%+v", r)
	}
	// The same applies while there is no root.
	var calls atomic.Int32
	agent = &fake{tree: func(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
		if calls.Add(1) > 1 {
			return status.Error(codes.Unavailable, "group hq has no root now")
		}
		if err := s.Send(&adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{{Group: "hq"}}}); err != nil {
			return err
		}
		return status.Error(codes.Unavailable, "hq-a is no longer the root")
	}}
	r = runInVirtualTime(t, agent, "tree", "--watch", "--timeout", "800ms", "-o", "json")
	if r.code != exitOK || strings.Count(r.out, "\n") != 1 || !strings.Contains(r.err, "no root now; ") || calls.Load() < 2 {
		t.Errorf("%+v, %d calls", r, calls.Load())
	}
}

// TestEvents_ClockSetBack: while the connection is lost, the agent's clock is set back by an hour. New events
// are shown, and old ones are not repeated.
func TestEvents_ClockSetBack(t *testing.T) {
	var calls atomic.Int32
	begin := time.Date(2026, 11, 25, 8, 0, 0, 0, time.UTC)
	event := func(number uint64, at time.Time, reason string) *adminv1.EventsResponse {
		return &adminv1.EventsResponse{Time: timestamppb.New(at), Type: "Normal", Reason: reason, Site: "hq-a", Count: 1, Run: "r1", Number: number}
	}
	server := onSocket(t, &fake{events: func(_ *adminv1.EventsRequest, s grpc.ServerStreamingServer[adminv1.EventsResponse]) error {
		list := []*adminv1.EventsResponse{event(1, begin, "Published"), event(2, begin.Add(time.Second), "Delivered")}
		if calls.Add(1) == 1 {
			for _, ev := range list {
				if err := s.Send(ev); err != nil {
					return err
				}
			}
			return status.Error(codes.Unavailable, "stopping")
		}
		for _, ev := range append(list, event(3, begin.Add(-time.Hour), "Detached"), event(4, begin.Add(-time.Hour), "Attached")) {
			if err := s.Send(ev); err != nil {
				return err
			}
		}
		return status.Error(codes.PermissionDenied, "enough")
	}})
	r := runCtl(t, "--server", server, "events", "--follow", "-o", "json")
	var got []string
	for line := range strings.Lines(r.out) {
		var ev struct{ Reason string }
		if err := json.Unmarshal([]byte(line), &ev); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		got = append(got, ev.Reason)
	}
	if want := []string{"Published", "Delivered", "Detached", "Attached"}; !slices.Equal(got, want) || calls.Load() < 2 {
		t.Errorf("%d calls: got %q, want %q", calls.Load(), got, want)
	}
}
