package refs

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

// TestPushes: the time of a push belongs to its digest. A later push without a notification does not get
// it.
func TestPushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFixture(t)
		if at := p.LastPush(parseRef("app:1")).TimeOf("sha256:a"); !at.IsZero() {
			t.Errorf("without a notification: %s", at)
		}
		first := time.Now()
		p.NotePush(parseRef("app:1"), Push{Digest: "sha256:a", Actor: "alice", At: first})
		time.Sleep(time.Second)
		for _, c := range []struct {
			digest string
			want   time.Time
		}{{"sha256:a", first}, {"sha256:b", time.Time{}}, {"", first}} {
			if at := p.LastPush(parseRef("app:1")).TimeOf(c.digest); !at.Equal(c.want) {
				t.Errorf("pushed %q: %s, want %s", c.digest, at, c.want)
			}
		}
		p.NotePush(parseRef("app:1"), Push{Digest: "sha256:old", Actor: "bob", At: first.Add(-time.Hour)}) // a late notification
		if at := p.LastPush(parseRef("app:1")).TimeOf("sha256:a"); !at.Equal(first) {
			t.Errorf("after an older one: %s", at)
		}
		second := time.Now()
		p.NotePush(parseRef("app:1"), Push{Digest: "sha256:b", Actor: "", At: second})
		if at := p.LastPush(parseRef("app:1")).TimeOf("sha256:b"); !at.Equal(second) || !p.LastPush(parseRef("app:1")).At.Equal(second) {
			t.Errorf("the second push: %s", at)
		}
		p.NotePush(parseRef("app:2"), Push{Digest: "", Actor: "carol", At: first})
		if at := p.LastPush(parseRef("app:2")).TimeOf("sha256:c"); !at.Equal(first) {
			t.Errorf("a notification without a digest: %s", at)
		}
		for _, c := range []struct{ ref, digest, want string }{
			{"app:1", "sha256:b", ""}, {"app:1", "sha256:a", ""}, {"app:2", "sha256:c", ""}, {"app:2", "", ""}, {"app:3", "sha256:c", "dave"},
		} {
			p.NotePush(parseRef("app:3"), Push{Digest: "sha256:c", Actor: "dave", At: first})
			if by := p.LastPush(parseRef(c.ref)).ActorOf(c.digest); by != c.want {
				t.Errorf("%s at %s was pushed by %q, want %q", c.digest, c.ref, by, c.want)
			}
		}

	})
}

// TestPushes_ClockSetBack: a push from while the clock was ahead is older than all that follows it.
func TestPushes_ClockSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, ahead, pushed := newFixture(t), time.Minute, time.Now()
		f.deps.Env = &env.Env{MachineTime: func() time.Time { return time.Now().Add(ahead) }}
		f.NotePush(v1, Push{Digest: "sha256:a", At: pushed.Add(ahead)})
		f.NotePush(v2, Push{Digest: "sha256:a", At: pushed.Add(ahead)})
		ahead = 0
		time.Sleep(time.Second)
		f.NotePush(v2, Push{Digest: "sha256:b", At: time.Now()})
		if p := f.LastPush(v2); p.Digest != "sha256:b" {
			t.Errorf("after a later push, the last one is %+v", p)
		}
		time.Sleep(time.Hour) // the wrong time is in the past by now
		for _, ahead = range []time.Duration{0, time.Hour} {
			if p := f.LastPush(v1); !p.At.Equal(pushed) {
				t.Errorf("with a clock that is %s ahead, the push is %+v, want it at %s", ahead, p, pushed)
			}
		}
	})
}

// TestDisputedFor: the time counts from when a tag first showed a digest that nothing explains.
func TestDisputedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		for i, step := range []struct {
			shows    string
			disputed bool
			want     time.Duration
		}{{"x", true, 1}, {"x", true, 2}, {"y", true, 1}, {"y", false, 0}, {"y", true, 1}, {"", true, 1}, {"", true, 2}} {
			f.SetDisputed(v1, step.shows, step.disputed)
			time.Sleep(time.Nanosecond)
			if got := f.DisputedFor(v1, step.shows); got != step.want || f.DisputedFor(v1, "z") != 0 {
				t.Errorf("step %d: %s, want %s", i, got, step.want)
			}
		}
	})
}
