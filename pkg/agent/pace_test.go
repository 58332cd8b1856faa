package agent

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// Something wakes a delivered ref again and again. That must not keep the registry busy, and must not delay the next push.
func TestRefInALoopIsSlowedDown(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
		hq, gd := sites["hq-a"], sites["gd-a"]
		key := queue.KeyOf(refOf("app/web:1"))
		deliver := func() time.Duration {
			began := time.Now()
			gd.waitServes("app/web:1", hq.push("app/web:1", image(1<<10, 1)))
			return time.Since(began)
		}
		deliver()
		usual := deliver()

		gd.faulty.Requests()
		for range 600 {
			hq.agent.queue.Add(key)
			gd.agent.queue.Add(key)
			time.Sleep(10 * time.Millisecond)
		}
		if n := len(gd.faulty.Requests()); n > 100 {
			t.Errorf("the registry got %d requests", n)
		}

		if took := deliver(); took > usual+time.Second {
			t.Errorf("the next push took %s, and an earlier one %s", took, usual)
		}
	})
}
