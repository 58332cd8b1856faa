package catalog

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// archiving is headquarters with n ended rollouts, one each day.
func archiving(t testing.TB, level uint32, n int) (*Machine, time.Time) {
	t.Helper()
	m := New()
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	m.isHeadquarters, m.groupLevel, m.clock = true, level, at
	m.position = &catalogv1.Position{Epoch: "e1", Revision: 1, Sum: make([]byte, sumSize)}
	for i := range n {
		end := timestamppb.New(at.AddDate(0, 0, i))
		r := &catalogv1.Rollout{Id: fmt.Sprintf("r%04d", i), Phase: RolloutSucceeded, Settled: i < n-7, Started: end, Ended: end, Wave: 1,
			Actor: "alice", Version: 1, Items: []*catalogv1.RolloutItem{{Repository: "app/web", Tag: "1", SourceRepository: "app/web", SourceTag: "1",
				Target: &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json", Size: 7, Digest: "sha256:" + strings.Repeat("ab", 32)}}},
			Plan: &catalogv1.Plan{Timezone: "UTC", Waves: []*catalogv1.Wave{{Name: "all", Groups: []string{"hq"}, MaxConcurrent: 1,
				OnFailure: OnFailurePause, OnOffline: OnOfflineSkip}}},
			Waves:  []*catalogv1.RolloutWave{{Name: "all", Phase: WaveSucceeded}},
			Groups: []*catalogv1.RolloutGroup{{Group: "hq", Phase: GroupSucceeded, Before: []string{""}}}}
		if err := validateRollout(r); err != nil {
			t.Fatal(err)
		}
		m.rollouts.Set(r)
	}
	return m, at.AddDate(0, 0, n)
}

func archiveAll(t *testing.T, m *Machine, now time.Time) int {
	t.Helper()
	list := m.Snapshot().Archivable()
	for _, r := range list {
		a, err := Archive(r)
		if err != nil {
			t.Fatal(err)
		}
		change := &catalogv1.Change{Kind: &catalogv1.Change_ArchiveRollout{ArchiveRollout: &catalogv1.ArchiveRollout{Rollout: a}}}
		cmd := &catalogv1.Command{Time: timestamppb.New(now), Level: m.groupLevel, Changes: []*catalogv1.Change{change}}
		if err := m.Apply(cmd)[0].Err; err != nil {
			t.Fatal(err)
		}
		if err := m.Apply(cmd)[0].Err; now.Sub(r.Ended.AsTime()) < archiveRetention && !errors.Is(err, ErrUnchanged) {
			t.Fatalf("archived twice: %v", err)
		}
	}
	return len(list)
}

// TestArchive: old rollouts are kept in little space, found as before, and dropped after a year.
func TestArchive(t *testing.T) {
	t.Parallel()
	m, now := archiving(t, ArchiveLevel, 400)
	first := proto.CloneOf(m.rollout("r0100"))
	if n := archiveAll(t, m, now); n != 400-keepUnarchived || m.rollouts.Len() != keepUnarchived {
		t.Errorf("%d archived, %d whole", n, m.rollouts.Len())
	}
	if r, err := m.Snapshot().FindRollout("r0100"); err != nil || !proto.Equal(r, first) {
		t.Errorf("it was %v, and is %v, %v", first, r, err)
	}
	if r, err := m.Snapshot().FindRollout("r0010"); err != nil || r != nil {
		t.Errorf("after more than a year it is %v, %v", r, err)
	}
	var b bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	back, err := Restore(&b)
	if err != nil || len(back.Snapshot().Archived()) != len(m.archived) {
		t.Errorf("after a restart: %v", err)
	}
}

// TestArchive_RolledBack: an image that was rolled back stays known as such, however many there are, until it is promoted
// successfully.
func TestArchive_RolledBack(t *testing.T) {
	t.Parallel()
	m, now := archiving(t, ArchiveLevel, 200)
	image := func(n int) string { return fmt.Sprintf("sha256:%064d", n) }
	for i := range 100 {
		r := proto.CloneOf(m.rollout(fmt.Sprintf("r%04d", i)))
		if r.Items[0].Target.Digest = image(i % 90); i < 90 { // the last ten are promoted again
			r.Phase, r.Undone = RolloutRolledBack, &catalogv1.Undone{By: "ann", At: r.Ended, Reason: "slow"}
		}
		m.rollouts.Set(r)
	}
	refused := proto.CloneOf(m.rollout("r0110"))
	refused.Items[0].Target.Digest, refused.Phase = image(1000), RolloutFailed
	refused.Waves[0].Gates = []*catalogv1.RolloutGate{{Result: GateFailed}}
	m.rollouts.Set(refused)
	wide, lab := proto.CloneOf(m.rollout("r0115")), proto.CloneOf(m.rollout("r0116"))
	wide.Items[0].Target.Digest, lab.Items[0].Target.Digest = image(1001), image(1001)
	wide.Phase, wide.Undone, wide.Plan.Waves[0].Groups = RolloutRolledBack, &catalogv1.Undone{By: "ann", At: wide.Ended}, []string{"hq", "hq/a"}
	wide.Groups = append(wide.Groups, &catalogv1.RolloutGroup{Group: "hq/a", Phase: GroupRolledBack, Before: []string{""}})
	m.rollouts.Set(wide)
	m.rollouts.Set(lab)
	check := func(m *Machine) {
		t.Helper()
		if r := m.Snapshot().RolledBack(image(1001)); r.GetId() != "r0115" {
			t.Errorf("the image that succeeded in a lab since: %v", r)
		}
		if r := m.Snapshot().RolledBack(image(1000)); r.GetId() != "r0110" || DescribeFault(r) != "refused by a gate of wave all" || m.lastRollback(image(1000)) != nil {
			t.Errorf("the image that a gate refused: %v", r)
		}
		for i := range 90 {
			r := m.Snapshot().RolledBack(image(i))
			if want := fmt.Sprintf("r%04d", i); i < 10 && r != nil || i >= 10 && (r.GetId() != want || UndoneOf(r).GetReason() != "slow") {
				t.Errorf("image %d: %v", i, r)
			}
		}
	}
	check(m)
	if n := archiveAll(t, m, now); n != 200-keepUnarchived {
		t.Errorf("%d are archived", n)
	}
	check(m)
	var b bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	back, err := Restore(&b)
	if err != nil {
		t.Fatal(err)
	}
	check(back)
	back.archived = nil // they are dropped after a year
	check(back)
}

// largeRollout returns an ended rollout with 300 groups and 3 refs.
func largeRollout(t testing.TB) *catalogv1.Rollout {
	t.Helper()
	m, _ := archiving(t, ArchiveLevel, 1)
	draw := rand.New(rand.NewPCG(1, 2))
	digest := func() string {
		return fmt.Sprintf("sha256:%016x%016x%016x%016x", draw.Uint64(), draw.Uint64(), draw.Uint64(), draw.Uint64())
	}
	r := proto.CloneOf(m.rollout("r0000"))
	at := r.Started.AsTime()
	pass := func() *timestamppb.Timestamp {
		at = at.Add(time.Duration(draw.Int64N(int64(20 * time.Second))))
		return timestamppb.New(at)
	}
	item, before := r.Items[0], []string{digest(), digest(), digest()}
	r.Items, r.Groups, r.Waves, r.Plan.Waves, r.Wave = nil, nil, nil, nil, 6
	for i := range 3 {
		it := proto.CloneOf(item)
		it.Repository, it.Target.Digest = fmt.Sprint("prod/app", i), digest()
		r.Items = append(r.Items, it)
	}
	for i := range 6 {
		w := proto.CloneOf(m.rollout("r0000").Plan.Waves[0])
		w.Name, w.Groups = fmt.Sprint("wave", i), nil
		for j := range 50 {
			path := fmt.Sprintf("hq/province%02d/%x", i, draw.Uint32()|1<<31)
			w.Groups = append(w.Groups, path)
			released, shown := pass(), pass()
			g := &catalogv1.RolloutGroup{Group: path, Wave: uint32(i), Phase: GroupSucceeded, Before: slices.Clone(before), Attempts: 1,
				Released: released, Since: shown, Moved: uint64(i*50 + j), Waited: durationpb.New(shown.AsTime().Sub(released.AsTime()))}
			for k := range 1 + j%2 {
				g.Receipts = append(g.Receipts, &catalogv1.RolloutReceipt{Site: fmt.Sprintf("%s-%d", path[len(path)-8:], k), At: shown})
			}
			r.Groups = append(r.Groups, g)
		}
		r.Plan.Waves = append(r.Plan.Waves, w)
		r.Waves = append(r.Waves, &catalogv1.RolloutWave{Name: w.Name, Phase: WaveSucceeded, Opened: pass(), Closed: pass()})
		r.Steps = append(r.Steps, &catalogv1.RolloutStep{At: pass(), Actor: "fanout", Text: "wave " + w.Name + ": succeeded", Wave: w.Name})
	}
	if err := validateRollout(r); err != nil {
		t.Fatal(err)
	}
	return r
}

// TestArchive_Size: the archive has space for as many rollouts as docs/release/rollouts.md says.
func TestArchive_Size(t *testing.T) {
	t.Parallel()
	r := largeRollout(t)
	before := r.Groups[0].Before
	a, err := Archive(r)
	if err != nil {
		t.Fatal(err)
	}
	const documented = 4000
	if fit := maxArchiveBytes / len(a.Data); fit < documented {
		t.Errorf("a rollout with 300 groups and 3 refs has %d bytes, so %d are kept", len(a.Data), fit)
	}
	back, err := Unarchive(a)
	if err != nil {
		t.Fatal(err)
	}
	if err := validateRollout(back); err != nil || !proto.Equal(compactRollout(back), compactRollout(r)) || !slices.Equal(back.Groups[299].Before, before) ||
		back.Groups[299].Group != r.Groups[299].Group || back.Groups[299].Receipts[0].At.Seconds != r.Groups[299].Receipts[0].At.Seconds {
		t.Errorf("%v: it came back as %v", err, back)
	}
	outline, err := Outline(a)
	if back.Groups, back.Steps = nil, nil; err != nil || !proto.Equal(outline, back) {
		t.Errorf("%v: without groups and steps it is %v", err, outline)
	}
}

// TestArchive_Saved: a group keeps a large archive. A saved catalog, which older versions can read, has the last part.
func TestArchive_Saved(t *testing.T) {
	t.Parallel()
	m, now := archiving(t, ArchiveLevel, 1)
	const rollouts = 150
	for i := range rollouts {
		m.archived = append(m.archived, &catalogv1.ArchivedRollout{Id: fmt.Sprintf("a%03d", i), Ended: timestamppb.New(now.Add(time.Duration(i) * time.Hour)),
			Data: make([]byte, maxArchiveBytes/rollouts)})
	}
	for _, tc := range []struct {
		snap *Snapshot
		want int
	}{{m.Snapshot(), rollouts}, {m.Snapshot().Portable(), maxSavedArchiveBytes / (maxArchiveBytes / rollouts)}} {
		var b bytes.Buffer
		if _, err := tc.snap.WriteTo(&b); err != nil {
			t.Fatal(err)
		}
		back, err := Restore(&b)
		if err != nil {
			t.Fatal(err)
		}
		if got := back.archived; len(got) != tc.want || got[len(got)-1].Id != fmt.Sprintf("a%03d", rollouts-1) {
			t.Errorf("%d of %d came back", len(got), tc.want)
		}
	}
}

// TestArchive_OnlyFinal: a rollout that can still be rolled back stays whole, and an older group archives none.
func TestArchive_OnlyFinal(t *testing.T) {
	t.Parallel()
	m, now := archiving(t, ArchiveLevel, 20)
	a, err := Archive(m.rollout("r0019"))
	if err != nil {
		t.Fatal(err)
	}
	cmd := &catalogv1.Command{Time: timestamppb.New(now), Level: ArchiveLevel, Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_ArchiveRollout{
		ArchiveRollout: &catalogv1.ArchiveRollout{Rollout: a}}}}}
	if err := m.Apply(cmd)[0].Err; !errors.Is(err, ErrInvalid) {
		t.Errorf("a rollout that can be rolled back: %v", err)
	}
	if old, _ := archiving(t, ArchiveLevel-1, 400); len(old.Snapshot().Archivable()) != 0 {
		t.Error("a group at an older level archives rollouts")
	}
	a.Data = a.Data[:10]
	if _, err := Unarchive(a); err == nil {
		t.Error("damaged data has no error")
	}
}

// BenchmarkArchive: what a full archive costs: when a snapshot is written and read, and when all of it is listed.
func BenchmarkArchive(b *testing.B) {
	a, err := Archive(largeRollout(b))
	if err != nil {
		b.Fatal(err)
	}
	m, now := archiving(b, ArchiveLevel, 1)
	for i := range maxArchiveBytes / len(a.Data) {
		m.archived = append(m.archived, &catalogv1.ArchivedRollout{Id: fmt.Sprintf("a%05d", i), Data: a.Data,
			Ended: timestamppb.New(now.Add(time.Duration(i) * time.Minute))})
	}
	var data bytes.Buffer
	b.Run("write", func(b *testing.B) {
		for b.Loop() {
			data.Reset()
			if _, err := m.Snapshot().WriteTo(&data); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("read", func(b *testing.B) {
		for b.Loop() {
			if _, err := Restore(bytes.NewReader(data.Bytes())); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("list", func(b *testing.B) {
		for b.Loop() {
			for _, a := range m.archived {
				if _, err := Outline(a); err != nil {
					b.Fatal(err)
				}
			}
		}
	})
}

// TestArchive_UnfinishedRollbacks: the newest rollbacks that have left a group behind stay whole.
func TestArchive_UnfinishedRollbacks(t *testing.T) {
	m, _ := archiving(t, ArchiveLevel, 200)
	all := m.Snapshot().Archivable()
	for _, r := range all[:maxUnfinishedRollbacks+1] {
		r.Phase, r.Groups = RolloutRolledBack, []*catalogv1.RolloutGroup{{Group: "hq/a", Phase: GroupOffline, Attempts: 1}}
	}
	if got := m.Snapshot().Archivable(); len(got) != len(all)-maxUnfinishedRollbacks || got[0] != all[0] {
		t.Errorf("%d of %d rollouts are to be archived, first %s", len(got), len(all), got[0].Id)
	}
}
