package agent

import (
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// A publish that waits at the leader ends with the delivery, also if another member leads by then.
func TestPublishWait_LeaderStepsDown(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"},
			spec{name: "gd", group: "hq/gd"})
		first, next, gd := sites["hq-a"], sites["hq-b"], sites["gd"]
		first.becomeRoot()
		gd.waitServes("app/web:1", first.push("app/web:1", image(100, 1)))
		gd.stop()
		first.push("app/web:2", image(100, 1))

		result := make(chan error, 1)
		go func() {
			_, err := first.publish(&adminv1.PublishRequest{Ref: "app/web:2", Wait: true})
			result <- err
		}()
		time.Sleep(10 * time.Second)
		next.becomeRoot()
		time.Sleep(10 * time.Second)
		if len(result) > 0 {
			t.Fatalf("the publish has ended before the delivery: %v", <-result)
		}

		gd.start()
		select {
		case err := <-result:
			must(t, err)
		case <-time.After(5 * time.Minute):
			t.Fatal("the publish still waits")
		}
	})
}

// A publish also outlasts the time in which its member has stepped down, and no other leads yet.
func TestPublishWait_Election(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		leader, other, gd := sites["hq-a"], sites["hq-b"], sites["gd"]
		leader.becomeRoot()
		gd.waitServes("app/web:1", leader.push("app/web:1", image(100, 1)))
		gd.stop()
		leader.push("app/web:2", image(100, 1))

		result := make(chan error, 1)
		go func() {
			_, err := leader.publish(&adminv1.PublishRequest{Ref: "app/web:2", Wait: true})
			result <- err
		}()
		time.Sleep(10 * time.Second)
		other.kill()
		time.Sleep(12 * time.Second)
		other.start()
		gd.start()
		must(t, <-result)
	})
}
