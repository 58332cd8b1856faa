package traffic

import (
	"context"
	"errors"
	"io"
	"net"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// node is the only member of hq/gd.
type node struct{ *parttest.State }

func (n node) Catalog() *catalog.Snapshot { return n.State.Catalog.Snapshot() }
func (node) Roster() tree.Roster          { return tree.Roster{Carrier: "gd-a", IsCarrier: true} }
func (node) Replayed() bool               { return true }

func newState(t *testing.T) *parttest.State {
	return parttest.New(t, &config.Config{Site: "gd-a", Group: "hq/gd"})
}

// newSite returns the part of a new process, whose limits.download is what a pointer has.
func newSite(t *testing.T, s *parttest.State, download *int64) *Site {
	meter, err := OpenMeter(nil, s.Store, s.Logger)
	must(t, err)
	return &Site{
		Config: s.Config, Node: node{s}, Meter: meter, Logger: s.Logger, Capacity: func() int64 { return 0 },
		Backlog:    &Backlog{Refs: s.Refs, Desired: s.Desired, Store: s.Store.Store, Saving: func(string, string, int64) int64 { return 0 }},
		StoredRate: &StoredRate{Fetcher: new(transfer.Fetcher), Store: s.Store},
		Limits:     func() (int64, int64) { return *download, 0 },
	}
}

// TestCounts: days and months begin in the given zone. A stop loses nothing, and a crash some minutes.
func TestCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state, nepal := newState(t), time.FixedZone("", (5*60+45)*60)
		until := func(month time.Month, day, hour, minute int) {
			time.Sleep(time.Until(time.Date(2000, month, day, hour, minute, 0, 0, nepal)))
		}
		var s *Site
		start := func() (stop func()) {
			s = newSite(t, state, new(int64))
			ctx, cancel := context.WithCancel(t.Context())
			go s.Run(ctx)
			return func() { cancel(); synctest.Wait() }
		}
		want := func(m *Meter, today, month int64) {
			t.Helper()
			if d, m := m.totals(time.Now().In(nepal)); d != today || m != month {
				t.Errorf("at %v: %d bytes today and %d this month, want %d and %d", time.Now().In(nepal), d, m, today, month)
			}
		}
		until(1, 30, 23, 59)
		stop := start()
		s.Meter.add(time.Now(), 100, 1)
		want(s.Meter, 101, 101)
		until(1, 31, 0, 0)
		s.Meter.add(time.Now(), 20, 0)
		want(s.Meter, 20, 121)
		stop()

		until(1, 31, 23, 50)
		defer start()()
		want(s.Meter, 20, 121)
		s.Meter.add(time.Now(), 0, 3000)
		until(1, 31, 23, 56)
		s.Meter.add(time.Now(), 5, 0)
		want(newSite(t, state, new(int64)).Meter, 3020, 3121) // after a crash
		until(2, 1, 0, 0)
		s.Meter.add(time.Now(), 7, 0)
		want(s.Meter, 7, 7)
		if _, month := s.Meter.totals(time.Now().UTC()); month != 3133 {
			t.Errorf("it is still January in UTC, but the month has %d bytes", month)
		}
	})
}

// TestSavings: savings are stored, summed over the members, and not counted as traffic.
func TestSavings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state := newState(t)
		s := newSite(t, state, new(int64))
		time.Sleep(48 * time.Hour) // the month has begun in every zone
		s.Meter.AddSaved(100)
		time.Sleep(48 * time.Hour)
		s.Meter.AddSaved(20)
		must(t, s.Meter.save())
		l := sumParts([]*adminv1.Link{s.OwnLink(false), newSite(t, state, new(int64)).OwnLink(false)}, "gd-a", nil)
		if l.GetSavedToday() != 40 || l.GetSavedMonth() != 240 || l.GetBytesMonth() != 0 {
			t.Errorf("got %v, want 40 bytes saved today and 240 this month", l)
		}
	})
}

// TestLastMonth: all of last month is kept until this one ends. A month that an older agent has cut short is not known.
func TestLastMonth(t *testing.T) {
	zone := time.FixedZone("", 8*3600)
	now := time.Date(2026, 8, 31, 23, 59, 0, 0, zone)
	for _, tt := range []struct {
		name       string
		older, own int // days that an older agent has left, and days since
		want       *int64
	}{
		{"a long run", 0, 100, new(int64(31))},
		{"began in July", 0, 40, new(int64(9))},
		{"began in August", 0, 5, new(int64(0))},
		{"the older agent removed nothing", 30, 10, new(int64(9))},
		{"upgraded in July", 35, 40, new(int64(31))},
		{"upgraded in August", 35, 10, nil},
	} {
		m := &Meter{days: map[int64]*day{}, unsaved: map[int64]bool{}}
		for ago := tt.older + tt.own - 1; ago >= 0; ago-- {
			at := now.AddDate(0, 0, -ago)
			m.add(at, 1, 0)
			d, i := m.dayForUpdate(at)
			d.Saved[i], d.Long = 2, ago < tt.own
		}
		part := func() (l *adminv1.Link) {
			l = &adminv1.Link{}
			l.BytesLastMonth, l.SavedLastMonth = m.lastMonth(now)
			return l
		}
		l := sumParts([]*adminv1.Link{part(), part()}, "", nil)
		if (l.BytesLastMonth == nil) != (tt.want == nil) || tt.want != nil && l.GetBytesLastMonth() != 2**tt.want ||
			l.GetSavedLastMonth() != 2*l.GetBytesLastMonth() {
			t.Errorf("%s: two members have %v", tt.name, l)
		}
		if l := sumParts([]*adminv1.Link{part(), {}, part()}, "", nil); l.BytesLastMonth != nil || l.GetSavedLastMonth() != 0 {
			t.Errorf("%s: with a member that does not know the month: %v", tt.name, l)
		}
	}
}

// TestMeter_Bounded: old days leave the store, also after a write has failed. A damaged day is left out.
func TestMeter_Bounded(t *testing.T) {
	state := newState(t)
	must(t, state.Store.PutValue(dayPrefix+"1", []byte("{")))
	disk := &failingStore{Store: state.Store.Store, err: errors.New("full")}
	m, err := OpenMeter(nil, disk, state.Logger)
	must(t, err)
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	m.add(now.AddDate(10, 0, 0), 1, 0) // the clock was wrong
	for i := range 90 {
		m.add(now.AddDate(0, 0, i), 1, 0)
		if i == 80 {
			disk.err = errors.New("full")
		} else if i == 1 || i == 89 {
			disk.err = nil
		}
		if err := m.save(); !errors.Is(err, disk.err) {
			t.Fatalf("day %d: %v", i, err)
		}
	}
	m, err = OpenMeter(nil, state.Store, state.Logger)
	must(t, err)
	if _, month := m.totals(now.AddDate(0, 0, 89)); len(m.days) != maxDays || month != 31 {
		t.Errorf("%d days are stored, and March has %d bytes", len(m.days), month)
	}
}

type failingStore struct {
	*store.Store
	err error
}

func (s *failingStore) PutValues(values map[string][]byte) error {
	if s.err != nil {
		return s.err
	}
	return s.Store.PutValues(values)
}

// TestMeter_Count: a connection is counted until it turns out to lead to a member.
func TestMeter_Count(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, member := newSite(t, newState(t), new(int64)).Meter, false
		near, far := net.Pipe()
		defer near.Close()
		go func() { _, _ = io.Copy(far, far) }()
		c := m.Count(near, func() bool { return member })
		for i := range 30 {
			if member = i >= 20; i == 20 && m.rate(time.Now()) != 8000 {
				t.Errorf("the rate is %d, want 8000", m.rate(time.Now()))
			}
			_, err := c.Write(make([]byte, 1000))
			must(t, err)
			_, err = io.ReadFull(c, make([]byte, 1000))
			must(t, err)
			time.Sleep(time.Second)
		}
		if in, out, _ := m.countsAt(time.Now()); in != 20_000 || out != 20_000 || m.rate(time.Now()) != 0 {
			t.Errorf("%d bytes in, %d out, at a rate of %d", in, out, m.rate(time.Now()))
		}
	})
}

// TestSamples: the last day has the limits that applied then, and not today's.
func TestSamples(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		download := int64(2e6)
		s := newSite(t, newState(t), &download)
		ctx, cancel := context.WithCancel(t.Context())
		defer synctest.Wait()
		defer cancel()
		go s.Run(ctx)
		s.Meter.add(time.Now(), 500, 9)
		time.Sleep(20*time.Minute + time.Second)
		synctest.Wait()
		download = 1e6
		time.Sleep(15 * time.Minute)
		synctest.Wait()
		day := s.OwnLink(true).GetDay()
		if len(day) != 96 || day[93].GetBytes() != 500 || day[93].GetBudget() != 2e6 || day[94].GetBudget() != 2e6 ||
			day[95].GetBudget() != 1e6 {
			t.Errorf("%d samples, which end with %v", len(day), day[len(day)-3:])
		}
	})
}

// TestLimit: limits.download hides changes above it, and estimates wait for the schedule unless urgent content
// exceeds it.
func TestLimit(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2026, 11, 24, hour, 0, 0, 0, time.UTC) }
	b := budget.Of([]*catalogv1.Budget{{Name: "office", UrgentExceeds: true, Link: []*catalogv1.RatePeriod{
		{Days: 127, From: 8 * 60, To: 12 * 60}, {Days: 127, From: 12 * 60, To: 19 * 60, Rate: 50e6},
	}}}, "hq/gd", nil, nil)
	l := linkLimit{budget: b, schedule: b.Link, configured: 8e6}
	if got := l.describe(at(13)); got.GetRate() != 8e6 || got.GetNextRate() != 0 || !got.GetNextChange().AsTime().Equal(at(32)) {
		t.Errorf("at 13:00 the limit is %v, want 8 Mbit/s until 8:00", got)
	}
	link := &adminv1.Link{Capacity: 100e6, Backlog: []*adminv1.LinkBacklog{
		{Priority: transferv1.Priority_PRIORITY_URGENT, Bytes: 3600e6}, {Priority: transferv1.Priority_PRIORITY_PUSH, Bytes: 3600e6},
	}}
	l.estimate(link, at(9))
	for i, want := range []time.Time{at(10), at(13)} {
		if got := link.GetBacklog()[i].GetDoneAt().AsTime(); !got.Equal(want) {
			t.Errorf("class %d is done at %v, want %v", i, got, want)
		}
	}
}

// TestBacklog: a layer that all images share counts once, also if only a sample of the images is read. What the
// registry has does not count.
func TestBacklog(t *testing.T) {
	const images = 2 * maxSampleImages
	state, base, here := newState(t), registrytest.Bytes(1, 9000), registrytest.Bytes(2, 700)
	im := &catalogv1.Import{Position: &catalogv1.Position{Epoch: "e", Revision: images, Sum: make([]byte, 16), Scope: "s"}}
	var manifests []store.Manifest
	var own int64
	for i := range uint64(images) {
		img := registrytest.NewImage(10_000+i, base, here)
		own, manifests = int64(len(img.Blobs[0])), append(manifests, store.Manifest(img.Manifest))
		im.Records = append(im.Records, &catalogv1.Record{
			Repository: "app", Tag: strconv.FormatUint(10_000+i, 10), Revision: i + 1, Sum: make([]byte, 16),
			Target: &catalogv1.Descriptor{MediaType: img.Manifest.MediaType, Digest: img.Manifest.Digest, Size: int64(len(img.Manifest.Content))},
		})
	}
	im.Records[0].Lifecycle = &catalogv1.Lifecycle{UrgentUntil: timestamppb.New(time.Now().Add(time.Hour))}
	must(t, state.Catalog.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_Import{Import: im}}}})[0].Err)
	must(t, errors.Join(state.Store.PutManifests(manifests...), state.Store.AddBlobs("other", registry.DigestOf(here))))
	for _, rec := range im.GetRecords() {
		state.Refs.Want(catalog.RefOf(rec), rec.GetRevision())
	}
	b, now := newSite(t, state, new(int64)).Backlog, time.Now()
	got := b.count(now)
	if len(got) != 2 || got[0].GetPriority() != transferv1.Priority_PRIORITY_URGENT || got[0].GetBytes() != 9000+own ||
		got[1].GetRefs() != images-1 || got[1].GetBytes() != (images-1)*own {
		t.Errorf("the backlog is %v, and each image has %d bytes of its own", got, own)
	}
	state.Refs.Dismiss(catalog.RefOf(im.GetRecords()[0]), 1)
	if soon, later := b.count(now.Add(time.Second)), b.count(now.Add(time.Minute)); len(soon) != 2 || len(later) != 1 {
		t.Errorf("after a second the backlog is %v, and after a minute %v", soon, later)
	}
}

// TestMerge: each group that has not answered gets the reason of the nearest one on its route, and its override.
func TestMerge(t *testing.T) {
	s := newSite(t, newState(t), new(int64))
	override := &catalogv1.RateOverride{Rate: 5, Until: timestamppb.New(time.Now().Add(time.Hour))}
	r := s.Merge("hq/gd",
		[]*treev1.GroupHealth{{Group: "hq/gd", Carrier: "gd-b"}, {Group: "hq/gd/sz"}, {Group: "hq/gd/sz/ns", RateOverride: override}},
		[]*adminv1.LinksResponse{s.Part(&adminv1.LinksRequest{Group: "hq/gd/sz"}), {Links: []*adminv1.Link{{Group: "hq/gd"}}}},
		[]*adminv1.Absent{{Group: "hq/gd", Site: "gd-b", Reason: "down"}, {Group: "hq/gd/sz", Reason: "old"}})
	for i, want := range []string{"gd-b: down", "old", "hq/gd/sz: old"} {
		if got := r.GetLinks()[i]; got.GetUnknown() != want {
			t.Errorf("%v, want the reason %q", got, want)
		}
	}
	if got := r.GetLinks()[2].GetBudget(); got.GetRate() != 5 {
		t.Errorf("the budget is %v, want the override", got)
	}
}

// TestShare: those who ask the same within seconds get one answer.
func TestShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, asked := new(Site), 0
		share := func() {
			_, _ = s.CachedAnswer(t.Context(), &adminv1.LinksRequest{}, func() *adminv1.LinksResponse {
				asked++
				time.Sleep(time.Second)
				return &adminv1.LinksResponse{}
			})
		}
		for range 5 {
			go share()
		}
		time.Sleep(2 * answerMaxAge)
		if share(); asked != 2 {
			t.Errorf("the agents were asked %d times, want 2", asked)
		}
	})
}
