package agent

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/view"
)

// TestEvents_Follow: a user may follow a ref before it is pushed. The first event reports that it is
// unknown.
func TestEvents_Follow(t *testing.T) { inWorld(t, testEventsFollow) }

func testEventsFollow(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	s := hq.admin
	for _, req := range []*adminv1.EventsRequest{{Of: "team/app:1"}, {Of: "team/app", Follow: true}, {Of: "nowhere", Follow: true}, {Of: "Team:1", Follow: true}} {
		if err := s.Events(req, &recordingStream[adminv1.EventsResponse]{ctx: t.Context()}); status.Code(err) != codes.NotFound {
			t.Errorf("%v: %v", req, err)
		}
	}
	follow, stop := context.WithCancel(t.Context())
	defer stop()
	came := make(chan *adminv1.EventsResponse, 100)
	done := make(chan error, 1)
	go func() {
		done <- s.Events(&adminv1.EventsRequest{Of: "team/app:1", Follow: true},
			&piped{recordingStream[adminv1.EventsResponse]{ctx: follow}, came})
	}()
	if ev := <-came; ev.GetReason() != view.NotKnown || ev.GetRef() != "team/app:1" {
		t.Errorf("%v", ev)
	}
	hq.push("team/app:1")
	eventually(t, "the push is reported", func() error {
		select {
		case ev := <-came:
			if ev.GetReason() == "Published" {
				return nil
			}
			return errors.New(ev.GetReason())
		default:
			return errors.New("nothing came")
		}
	})
	stop()
	<-done
}

// piped sends events to a channel.
type piped struct {
	recordingStream[adminv1.EventsResponse]
	to chan<- *adminv1.EventsResponse
}

func (p *piped) Send(ev *adminv1.EventsResponse) error {
	p.to <- ev
	return nil
}
