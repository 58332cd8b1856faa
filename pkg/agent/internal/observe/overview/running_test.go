package overview

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// countingPoll returns a poll in which the name of a group says how it answers.
func countingPoll(asked *atomic.Int32) *runningPoll {
	return newRunningPoll(func(ctx context.Context, req *adminv1.RunningRequest) (*adminv1.RunningAnswer, error) {
		asked.Add(1)
		switch req.GetGroup() {
		case "hangs":
			<-ctx.Done()
			return nil, ctx.Err()
		case "refuses":
			return nil, errors.New("it is too old")
		}
		return &adminv1.RunningAnswer{Results: []*adminv1.RunningResult{{Details: []*catalogv1.Running{{State: req.GetGroup()}}}}}, nil
	})
}

func TestRunningPoll_Watch(t *testing.T) {
	for _, c := range []struct {
		group, failure string
		inAMinute      int32
	}{{"healthy", "", 2}, {"starting", "", 6}, {"refuses", "it is too old", 2}, {"hangs", "the group did not answer in time", 2}} {
		synctest.Test(t, func(t *testing.T) {
			var asked atomic.Int32
			p := countingPoll(&asked)
			for range 60 {
				began := time.Now()
				reply := p.get(t.Context(), []runningQuestion{{group: c.group}}, true)[c.group]
				if reply.failure != c.failure || time.Since(began) > servedTimeout {
					t.Fatalf("%s: got %+v after %v", c.group, reply, time.Since(began))
				}
				time.Sleep(time.Second)
			}
			if asked.Load() != c.inAMinute {
				t.Errorf("%s was asked %d times", c.group, asked.Load())
			}
		})
	}
}

func TestRunningPoll_Limit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int32
		var questions []runningQuestion
		for i := range maxAskBurst + 1 {
			questions = append(questions, runningQuestion{group: fmt.Sprint(i)})
		}
		last := countingPoll(&asked).get(t.Context(), questions, false)[fmt.Sprint(maxAskBurst)]
		if asked.Load() != maxAskBurst || last.failure == "" {
			t.Errorf("%d groups were asked, and the last one has %+v", asked.Load(), last)
		}
	})
}
