package main

import (
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

type whereStream = grpc.ServerStreamingServer[adminv1.WhereResponse]

// gone returns the state of a deleted ref, with a site for each of states.
func gone(revision uint64, states ...string) *adminv1.WhereResponse {
	w := &adminv1.WhereResponse{Ref: "app:1", Revision: revision}
	for i, st := range states {
		w.Sites = append(w.Sites, site(string(rune('a'+i)), st))
	}
	return w
}

// TestUnpublish_Wait: the command runs while deletions are in progress, and ends when each site has deleted
// the tag or keeps it.
func TestUnpublish_Wait(t *testing.T) {
	hang := func(s whereStream) error { <-s.Context().Done(); return s.Context().Err() }
	states := func(end func(whereStream) error, all ...*adminv1.WhereResponse) func(*adminv1.WhereRequest, whereStream) error {
		return func(r *adminv1.WhereRequest, s whereStream) error {
			if !r.GetWatch() || r.GetRef() != "app:1" {
				t.Errorf("asked for %v", r)
			}
			for _, w := range all {
				if err := s.Send(w); err != nil {
					return err
				}
			}
			return end(s)
		}
	}
	again := gone(8, "delivered")
	again.Digest = digestA
	calls := 0
	for _, c := range []struct {
		name  string
		where func(*adminv1.WhereRequest, whereStream) error
		args  string
		code  int
		text  string
	}{
		{"gone everywhere", states(hang, gone(6, "waiting"), gone(7, "delivered", "waiting"), gone(7, "delivered", "delivered", "unsubscribed")), "", exitOK, ""},
		{"an older state is ignored", states(hang, gone(6, "delivered", "delivered"), gone(7, "delivered", "waiting")), "--timeout 1s", exitTimeout, "complete at 1 of 2 sites; deletion at the others continues"},
		{"left and held", states(hang, gone(7, "delivered", "drifted", "held", "accepted")), "", exitPartial, "complete at 1 of 4 sites; 2 kept a tag that someone changed there, 1 held by a wave"},
		{"the others failed", states(hang, gone(7, "delivered", "failed")), "--timeout 1s", exitPartial, "1 failed; failed sites are retried"},
		{"no state in time", states(hang), "--timeout 1s", exitTimeout, "timed out before any site reported"},
		{"published again", states(hang, again), "", exitFailed, "published again in the meantime, as revision 8"},
		{"the agent is lost", func(r *adminv1.WhereRequest, s whereStream) error {
			if calls++; calls == 1 {
				_ = s.Send(gone(7, "waiting"))
				return status.Error(codes.Unavailable, "stopping")
			}
			return states(hang, gone(7, "delivered"))(r, s)
		}, "", exitOK, "retrying"},
	} {
		t.Run(c.name, func(t *testing.T) {
			agent := &fake{where: c.where, unpublish: func(r *adminv1.UnpublishRequest) (*adminv1.UnpublishResponse, error) {
				return &adminv1.UnpublishResponse{Ref: r.GetRef(), Digest: digestA, Revision: 7}, nil
			}}
			r := runInVirtualTime(t, agent, append([]string{"unpublish", "app:1", "--wait", "-o", "json"}, strings.Fields(c.args)...)...)
			if r.code != c.code || !strings.Contains(r.err, c.text) || !strings.Contains(r.out, `"revision": 7`) {
				t.Errorf("%+v; want %d, %q", r, c.code, c.text)
			}
			if got := strings.Contains(r.out, `"sites"`) && strings.Contains(r.out, `"asOf"`); got != (c.name != "no state in time" && c.name != "published again") {
				t.Errorf("a receipt: %v: %s", got, r.out)
			}
		})
	}
}
