package catalog_test

import (
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// clocked is the catalog of a headquarters that receives commands at given times.
type clocked struct {
	t     *testing.T
	m     *catalog.Machine
	level uint32
	last  uint64
}

func newClocked(t *testing.T, level uint32, at time.Time) *clocked {
	c := &clocked{t: t, m: catalog.New(), level: level}
	c.must(at, &catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}})
	return c
}

func (c *clocked) apply(at time.Time, change *catalogv1.Change) error {
	r := c.m.Apply(&catalogv1.Command{Time: timestamppb.New(at), Actor: "test", Level: c.level,
		Changes: []*catalogv1.Change{change}})
	return r[0].Err
}

func (c *clocked) must(at time.Time, change *catalogv1.Change) {
	c.t.Helper()
	if err := c.apply(at, change); err != nil {
		c.t.Fatal(err)
	}
}

func (c *clocked) publish(at time.Time, tag string) {
	c.t.Helper()
	c.last++
	c.must(at, &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Revision: c.last, Repository: "app", Tag: tag, Origin: "hq-a", Group: "hq",
		Target: &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json",
			Digest: digest(tag), Size: 1},
	}}})
}

func (c *clocked) revision(tag string) uint64 {
	rec, _ := c.m.Snapshot().Get(catalog.Ref{Repository: "app", Tag: tag})
	return rec.GetRevision()
}

func (c *clocked) note(at time.Time, tag string) error {
	return c.apply(at, &catalogv1.Change{Kind: &catalogv1.Change_NoteDeletion{
		NoteDeletion: &catalogv1.NoteDeletion{
			Repository: "app", Tag: tag, Site: "hq-a", Expect: c.revision(tag),
		}}})
}

func (c *clocked) travel(at time.Time, tag string) error {
	err := c.apply(at, &catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{
		Revision: c.last + 1, Expect: c.revision(tag), Repository: "app", Tag: tag, Origin: "hq-a",
		Observed: true,
	}}})
	if err == nil {
		c.last++
	}
	return err
}

func (c *clocked) freeze(at time.Time, length time.Duration) error {
	return c.apply(at, &catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{
		Freeze: &catalogv1.Freeze{Group: "hq", Until: timestamppb.New(at.Add(length)), By: "x",
			Reason: "incident"},
	}}})
}

// TestClock_LeaderWasAhead: a single command of a leader whose clock was eight hours ahead does not delay
// later deletions and freezes.
func TestClock_LeaderWasAhead(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	ahead := now.Add(8 * time.Hour)
	c := newClocked(t, 1, now)
	for _, tag := range []string{"1", "2"} {
		c.publish(now, tag)
	}
	c.publish(ahead, "3")
	if err := c.note(ahead, "2"); err != nil {
		t.Fatal(err)
	}

	now = now.Add(time.Minute)
	if err := c.freeze(now, 4*time.Hour); err != nil {
		t.Errorf("a freeze of four hours: %v", err)
	}
	if err := c.note(now, "1"); err != nil {
		t.Fatal(err)
	}
	if err := c.travel(now.Add(time.Second), "1"); !errors.Is(err, catalog.ErrHeld) {
		t.Errorf("a deletion travels before its grace is over: %v", err)
	}
	if err := c.travel(now.Add(catalog.DeletionGrace), "1"); err != nil {
		t.Errorf("a deletion after its grace: %v", err)
	}
	// A deletion listed at the wrong time is listed again.
	if err := c.travel(now.Add(catalog.DeletionGrace), "2"); !errors.Is(err, catalog.ErrHeld) {
		t.Errorf("its grace is not known to be over: %v", err)
	}
	if err := c.note(now, "2"); err != nil {
		t.Errorf("noting it again: %v", err)
	}
	if err := c.note(now, "2"); !errors.Is(err, catalog.ErrUnchanged) {
		t.Errorf("noting it a third time: %v", err)
	}
	if err := c.travel(now.Add(catalog.DeletionGrace), "2"); err != nil {
		t.Errorf("after its grace: %v", err)
	}
	c.publish(now, "4")
	rec, _ := c.m.Snapshot().Get(catalog.Ref{Repository: "app", Tag: "4"})
	if got := rec.GetPublishedAt().AsTime(); !got.Equal(now) {
		t.Errorf("published at %v, want %v", got, now)
	}
}

// TestClock_LeadersTakeTurns: a group that was down for days has the right time immediately. Deletions are
// propagated even if leaders with a right and a wrong clock alternate.
func TestClock_LeadersTakeTurns(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	c := newClocked(t, 1, now)
	c.publish(now, "1")
	now = now.Add(72 * time.Hour)
	c.publish(now, "2")
	rec, _ := c.m.Snapshot().Get(catalog.Ref{Repository: "app", Tag: "2"})
	if got := rec.GetPublishedAt().AsTime(); !got.Equal(now) {
		t.Errorf("published at %v, want %v", got, now)
	}
	for _, wrong := range []time.Duration{8 * time.Hour, -8 * time.Hour} {
		tag := "v" + wrong.String()
		c.publish(now, tag)
		if err := c.note(now.Add(wrong), tag); err != nil {
			t.Fatal(err)
		}
		now = now.Add(catalog.DeletionGrace)
		err := c.travel(now, tag)
		if errors.Is(err, catalog.ErrHeld) { // as the site does
			_ = c.note(now, tag)
			now = now.Add(catalog.DeletionGrace)
			err = c.travel(now, tag)
		}
		if err != nil {
			t.Errorf("noted by a leader that is %v off: %v", wrong, err)
		}
	}
}

// TestClock_DeletionsWhileAhead: deletions propagated while a leader's clock was ahead count as recent for
// one hour, not for nine.
func TestClock_DeletionsWhileAhead(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	ahead := now.Add(8 * time.Hour)
	c := newClocked(t, 1, now)
	tags := []string{"a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"}
	for _, tag := range tags {
		c.publish(now, tag)
	}
	for _, tag := range tags[:10] {
		noted := c.note(ahead, tag)
		ahead = ahead.Add(catalog.DeletionGrace)
		if err := errors.Join(noted, c.travel(ahead, tag)); err != nil {
			t.Fatal(err)
		}
	}
	c.publish(now.Add(time.Minute), "after")
	held := func(at time.Time, tag string) bool {
		if err := c.note(at, tag); err != nil {
			t.Fatal(err)
		}
		return c.m.Snapshot().Deletion(catalog.Ref{Repository: "app", Tag: tag}, "hq-a").GetHeld()
	}
	if held(now.Add(2*time.Hour), "k") {
		t.Error("a deletion is held two hours later")
	}
	if !held(now.Add(2*time.Minute), "l") {
		t.Error("the eleventh deletion within minutes is not held")
	}
}

// TestClock_OldRule: commands of level 0 have the same effect as in the first release.
func TestClock_OldRule(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	c := newClocked(t, 0, now)
	c.publish(now.Add(8*time.Hour), "1")
	if err := c.freeze(now, 4*time.Hour); !errors.Is(err, catalog.ErrInvalid) {
		t.Errorf("a freeze that ends before the clock: %v", err)
	}
	c.publish(now, "2")
	rec, _ := c.m.Snapshot().Get(catalog.Ref{Repository: "app", Tag: "2"})
	if got := rec.GetPublishedAt().AsTime(); !got.Equal(now.Add(8 * time.Hour)) {
		t.Errorf("published at %v", got)
	}
}

func TestClock_NeverGoesBack(t *testing.T) {
	m := catalog.New()
	for _, at := range []*timestamppb.Timestamp{{Seconds: 50}, {Seconds: 40}, nil, {Seconds: -1 << 60},
		{Seconds: 45, Nanos: -3}} {
		m.Apply(&catalogv1.Command{Time: at})
		if got := m.Snapshot().Clock().Unix(); got != 50 {
			t.Errorf("after %v: %d", at, got)
		}
	}
}

// TestClock_GoesBack: the clock returns from the future, unless the leader doubts its own.
func TestClock_GoesBack(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	ahead := now.AddDate(0, 0, 400)
	for _, tc := range []struct {
		level   uint32
		doubted bool
		at      time.Time
		want    time.Time
	}{
		{7, false, now, now}, {6, false, now, ahead}, {7, true, now, ahead}, {7, false, ahead.Add(-time.Minute), ahead},
	} {
		c := newClocked(t, tc.level, ahead)
		c.m.Apply(&catalogv1.Command{Time: timestamppb.New(tc.at), TimeDoubted: tc.doubted, Level: tc.level})
		if got := c.m.Snapshot().Clock(); got.Sub(tc.want).Abs() > time.Second {
			t.Errorf("%+v: the clock shows %s", tc, got)
		}
	}
}
