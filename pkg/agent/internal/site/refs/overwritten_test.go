package refs

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestPushDuringDelivery(t *testing.T) {
	const pushed, other = "sha256:pushed", "sha256:other"
	// push is a Push whose time counts from the first put.
	type push struct {
		digest  string
		after   time.Duration
		byAgent bool
	}
	for name, tt := range map[string]struct {
		shows    string // before the first put
		reported []push
		want     string
	}{
		"overwritten":                 {"", []push{{pushed, 0, false}}, pushed},
		"time in whole seconds":       {"", []push{{pushed, -time.Second, false}}, pushed},
		"long before the put":         {"", []push{{pushed, -time.Minute, false}}, ""},
		"seen before the put":         {pushed, []push{{pushed, 0, false}}, ""},
		"the put is reported, too":    {"", []push{{pushed, 0, false}, {other, time.Second, true}}, pushed},
		"the put is reported first":   {"", []push{{other, time.Second, true}, {pushed, 0, false}}, pushed},
		"replaced in the same second": {"", []push{{pushed, 0, false}, {other, 0, false}}, other},
	} {
		synctest.Test(t, func(t *testing.T) {
			f, first := newFixture(t), time.Now()
			f.deps.Headquarters = true
			wanted := f.record(v1)
			for _, shows := range []string{tt.shows, wanted.GetTarget().GetDigest()} {
				f.must(f.Intend(wanted, shows))
				f.must(f.MarkDelivered(wanted, time.Now()))
				time.Sleep(time.Minute)
			}
			for _, p := range tt.reported {
				f.NotePush(v1, Push{Digest: p.digest, At: first.Add(p.after), ByAgent: p.byAgent})
			}
			st, err := f.Stored(v1)
			f.must(err)
			if got := f.PushDuringDelivery(v1, st).Digest; got != tt.want {
				t.Errorf("%s: got %q, want %q", name, got, tt.want)
			}
		})
	}
}
