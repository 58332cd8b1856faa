package agent

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// forwardedReads are calls that change nothing, one for each way in which a member forwards a call to the leader.
var forwardedReads = map[string]func(s *site) error{
	"one answer": func(s *site) error {
		_, err := s.admin.Policies(s.t.Context(), &adminv1.PoliciesRequest{})
		return err
	},
	"a stream of answers": func(s *site) error {
		return firstAnswerError(s.admin.Images(s.t.Context(), &adminv1.ImagesRequest{}))
	},
	"a status": func(s *site) error {
		return firstAnswerError(s.admin.Where(s.t.Context(), &adminv1.WhereRequest{Ref: "app/web:1"}))
	},
}

func firstAnswerError[T any](stream grpc.ServerStreamingClient[T], err error) error {
	if err == nil {
		_, err = stream.Recv()
	}
	return err
}

// forEachRead runs a test for each forwarded read, in a group in which that read has worked.
func forEachRead(t *testing.T, test func(t *testing.T, leader, member *site, read func() error)) {
	for name, read := range forwardedReads {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				leader, member, _ := threeMembers(t, spec{})
				leader.becomeRoot()
				digest := member.push("app/web:1", image(1<<10, 1))
				member.waitDeliveredEverywhere("app/web:1", digest) // without a leader, a status is what the member knows
				must(t, read(member))
				test(t, leader, member, func() error { return read(member) })
			})
		})
	}
}

// TestForwarded_ReadOutlivesItsConnection: the connection to the leader ends under a call, as it does when the leader's
// previous certificate expires. The caller gets an answer.
func TestForwarded_ReadOutlivesItsConnection(t *testing.T) {
	forEachRead(t, func(t *testing.T, leader, member *site, read func() error) {
		link := leader.world.Link(leader.host.Name, member.host.Name)
		link.Silence()
		time.AfterFunc(100*time.Millisecond, func() {
			link.Cut()
			link.Heal()
		})
		must(t, read())
	})
}

// TestForwarded_ReadGoesToTheNextLeader: a machine that loses power closes no connection.
func TestForwarded_ReadGoesToTheNextLeader(t *testing.T) {
	forEachRead(t, func(t *testing.T, leader, _ *site, read func() error) {
		leader.host.PowerOff()
		leader.kill()
		began := time.Now()
		if err := read(); err != nil || time.Since(began) > 15*time.Second {
			t.Errorf("after %v, the call has ended with %v", time.Since(began), err)
		}
	})
}

// TestForwarded_ChangeEndsWhenTheLeaderLosesPower: a change is not repeated, since the leader may have made it. It ends
// before fanoutctl gives up, and the next attempt works.
func TestForwarded_ChangeEndsWhenTheLeaderLosesPower(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		leader, member, _ := threeMembers(t, spec{})
		leader.becomeRoot()
		ref := "app/web:1@" + member.push("app/web:1", image(1<<10, 1))
		promote := func() error {
			req := &adminv1.StartRolloutRequest{Refs: []string{ref}, As: "stable", DryRun: true}
			_, err := member.admin.StartRollout(t.Context(), req)
			return err
		}
		eventually(t, "the call works", promote)

		leader.host.PowerOff()
		leader.kill()
		began := time.Now()
		err := promote()
		if took := time.Since(began); status.Code(err) != codes.Unavailable || took > 15*time.Second {
			t.Fatalf("after %v, the call has ended with %v", took, err)
		}
		must(t, promote())
	})
}

// TestForwarded_CallOutlivesAChangeOfTheLeader: a former leader that is still up goes on answering a forwarded call.
func TestForwarded_CallOutlivesAChangeOfTheLeader(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		leader, member, next := threeMembers(t, spec{})
		leader.becomeRoot()
		member.push("app/web:1", image(1<<10, 1))
		_, err := member.publish(&adminv1.PublishRequest{Ref: "app/web:1"})
		must(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		stream, err := member.admin.Where(ctx, &adminv1.WhereRequest{Ref: "app/web:1", Watch: true})
		must(t, err)
		_, err = stream.Recv()
		must(t, err)

		next.becomeRoot()
		for err == nil {
			_, err = stream.Recv()
		}
		if status.Code(err) != codes.DeadlineExceeded {
			t.Errorf("the call has ended with %v", err)
		}
	})
}
