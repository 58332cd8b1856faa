package catalog_test

import (
	"crypto/sha256"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// restoreAt returns the command that restores a saved catalog in a new group at a feature level.
func restoreAt(level uint32, saved *catalog.Snapshot) []*catalogv1.Command {
	p := saved.Position()
	r := &catalogv1.RestoreCatalog{Id: "all", Begin: true, End: true, Epoch: "restored", Rollouts: saved.Rollouts(),
		Records: slices.Collect(saved.Records()), Policies: saved.Policies(), Released: saved.AllReleased(),
		Ancestors: []*catalogv1.Ancestor{{Position: &catalogv1.Position{Epoch: p.Epoch, Revision: p.Revision, Sum: p.Sum}}}}
	return []*catalogv1.Command{{Changes: []*catalogv1.Change{setLevel(level)}}, {Level: level,
		Time: timestamppb.New(saved.Clock()), Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_RestoreCatalog{RestoreCatalog: r}}}}}
}

func restored(t *testing.T, level uint32, saved *catalog.Snapshot) *catalog.Machine {
	t.Helper()
	m := catalog.New()
	for _, cmd := range restoreAt(level, saved) {
		if err := m.Apply(cmd)[0].Err; err != nil {
			t.Fatal(err)
		}
	}
	return m
}

func (w *workload) run(m *catalog.Machine, commands int) {
	for range commands {
		m.Apply(w.next(m.Snapshot()))
	}
}

// TestOldLevels_Replay: the rules of older levels give the same bytes as in release 0.2.0, whose state machine
// computed testdata/replay.sums. Each workload starts at one level. Halfway, its group rises to the second level, or
// its catalog is restored in a group at that lower level.
func TestOldLevels_Replay(t *testing.T) {
	t.Parallel()
	data, err := os.ReadFile("testdata/replay.sums")
	if err != nil || len(data) == 0 {
		t.Fatal("no sums", err)
	}
	for line := range strings.Lines(string(data)) {
		var (
			seed     uint64
			from, to uint32
			want     string
		)
		if _, err := fmt.Sscanf(line, "seed %d, level %d to %d: %s", &seed, &from, &to, &want); err != nil {
			t.Fatal(line, err)
		}
		w, m := newWorkload(seed), headquarters(from)
		w.run(m, 60)
		if to < from {
			m = restored(t, to, m.Snapshot())
		}
		m.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{setLevel(to)}})
		w.run(m, 60)
		if got := fmt.Sprintf("%x", sha256.Sum256(snapshotBytes(t, m.Snapshot()))); got != want {
			t.Errorf("seed %d, level %d to %d: a member of release 0.2.0 would have another state", seed, from, to)
		}
	}
}

// withoutTypes returns a rollout without the fields of level 4.
func withoutTypes(r *catalogv1.Rollout) *catalogv1.Rollout {
	r = proto.CloneOf(r)
	for i, s := range r.Steps {
		r.Steps[i] = &catalogv1.RolloutStep{At: s.At, Actor: s.Actor, Text: s.Text, Phase: s.Phase, Wave: s.Wave}
	}
	for _, it := range r.Items {
		it.Cover = nil
	}
	return r
}

// TestMigrate: a group that rises to level 4 gets the typed fields that it would have written at that level, and
// nothing else changes. Restoring a catalog of level 3 gives the same fields.
func TestMigrate(t *testing.T) {
	t.Parallel()
	kinds, compared := map[catalogv1.RolloutStep_Kind]bool{}, 0
seeds:
	for seed := range uint64(40) {
		w, old, typed := newWorkload(seed), headquarters(3), headquarters(4)
		for range 80 {
			cmd := w.next(old.Snapshot())
			switch was, is := old.Apply(cmd)[0].Err, typed.Apply(cmd)[0].Err; {
			case was == nil && strings.Contains(fmt.Sprint(is), "took its place"): // see TestFollowUp_AfterATakeover
				continue seeds
			case (was == nil) != (is == nil):
				t.Fatalf("seed %d: %s: level 3: %v; level 4: %v", seed, summary(cmd.Changes[0]), was, is)
			}
		}
		before, again := old.Snapshot(), restored(t, 4, old.Snapshot()).Snapshot()
		old.Apply(&catalogv1.Command{Level: 3, Changes: []*catalogv1.Change{setLevel(4)}})
		if !proto.Equal(old.Snapshot().Position(), typed.Snapshot().Position()) {
			t.Errorf("seed %d: the records differ", seed)
		}
		for _, want := range typed.Snapshot().Rollouts() {
			got := old.Snapshot().Rollout(want.Id)
			if !proto.Equal(withoutTypes(got), before.Rollout(want.Id)) {
				t.Fatalf("seed %d: the migration changed old fields of %s", seed, want.Id)
			}
			if catalog.Ended(got) && !proto.Equal(got, again.Rollout(want.Id)) {
				t.Fatalf("seed %d: a restore migrates %s differently", seed, want.Id)
			}
			want = proto.CloneOf(want)
			for i, it := range want.Items {
				// The steps do not say which takeovers have ended, so the migration keeps what level 3 read there.
				if was := got.Items[i].Cover; was.GetKind() == catalogv1.Cover_KIND_TAKEOVER &&
					it.Cover.GetKind() == catalogv1.Cover_KIND_FOLLOW_UP || was.GetTakenAt().AsTime().After(it.Cover.GetTakenAt().AsTime()) {
					it.Cover = was
				} else if it.Cover != nil {
					compared++
				}
			}
			if !proto.Equal(want, got) {
				t.Fatalf("seed %d: -written +migrated:\n%s", seed, gocmp.Diff(want, got, protocmp.Transform()))
			}
			for _, s := range got.Steps {
				kinds[s.Kind] = true
			}
		}
	}

	// KIND_UNSPECIFIED is never written, and KIND_FINALIZED needs level 12.
	if all := len(catalogv1.RolloutStep_Kind_name) - 2; len(kinds) != all || compared < 100 {
		t.Errorf("the workloads had %d covers and %d of %d kinds of steps: %v", compared, len(kinds), all, kinds)
	}
}

// TestMigrate_FromLevel0: a rollback of the first release gets its author. A command that a leader wrote just before
// the level rose fills the typed fields, too.
func TestMigrate_FromLevel0(t *testing.T) {
	t.Parallel()
	s := newStage()
	s.must(t, "hq found e1", "hq start r1 web:v=A one(hq/a)", "hq observe r1 hq/a=staged", "hq steer r1 rollback reason=slow")
	s.apply(s.machine("hq"), setLevel(4))
	s.must(t, "hq observe r1 hq/a=delivered") // still at level 0
	r := s.machine("hq").Snapshot().Rollout("r1")
	if r.Phase != catalog.RolloutRolledBack || r.Undone.GetBy() != "user/ann" || r.Undone.GetReason() != "slow" {
		t.Errorf("%s, undone: %v", r.Phase, r.Undone)
	}
	for _, step := range r.Steps {
		if step.Kind == catalogv1.RolloutStep_KIND_UNSPECIFIED {
			t.Errorf("%q has no kind", step.Text)
		}
	}
}

// TestMigrate_LostRight: only a pause by fanout names a person who lost a right.
func TestMigrate_LostRight(t *testing.T) {
	t.Parallel()
	for actor, want := range map[string]string{"fanout": "user/dave", "user/ann": ""} {
		s := &catalogv1.RolloutStep{Actor: actor, Text: "pause: user/dave, who approved it, was revoked; it needs a new approval"}
		if got := catalog.TypedStep(s); got.Kind != catalogv1.RolloutStep_KIND_PAUSED || got.LostRight != want {
			t.Errorf("by %s: %v", actor, got)
		}
	}
}

// TestFollowUp_AfterATakeover: a fix after the end of a rollout must go back first. Level 3 misses that if a hotfix had
// taken over the same ref earlier, because it finds the step about the hotfix.
func TestFollowUp_AfterATakeover(t *testing.T) {
	t.Parallel()
	for level, want := range map[string]string{"3": "ok: revision", "4": "rollout fix took its place"} {
		s := newStage()
		s.must(t, "hq found e1", "hq level "+level, "hq start r1 web:v=A api:v=A one(hq/a)", "hq observe r1 hq/a=staged",
			"hq start hot api:v=B one(hq/a) supersede others=finish", "hq steer hot abort", "hq steer r1 resume",
			"hq observe r1 hq/a=delivered", "hq start fix api:v=C one(hq/a)", "hq observe fix hq/a=staged")
		if got := s.run(t, "hq steer r1 rollback"); !strings.Contains(got, want) {
			t.Errorf("level %s: %s", level, got)
		}
	}
}

// TestFold_Unapproved: an old version started a release for headquarters alone as one for all groups. From level 4 it
// does not become the base if a policy requires an approval, so groups that join later do not get it.
func TestFold_Unapproved(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ level, wave, approval, want string }{
		{"3", "one(hq)", catalog.ApprovalRequired, "hq NEW, hq/late NEW\n"},
		{"4", "one(hq)", catalog.ApprovalRequired, "hq NEW, hq/late OLD\n"},
		{"4", "one(hq)", "", "hq NEW, hq/late NEW\n"},
		{"4", "one(hq;before=approval)", catalog.ApprovalRequired, "hq NEW, hq/late NEW\n"},
	} {
		s := newStage()
		s.must(t, "hq found e1", "hq level 3", "hq publish web:v OLD")
		s.apply(s.machine("hq"), &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{
			Policies: []*catalogv1.Policy{{Name: "p", Repositories: []string{"web"}, Delivery: "staged", Approval: c.approval}}}}})
		s.must(t, "hq start r1 web:v=NEW all "+c.wave)
		s.run(t, "hq steer r1 approve")
		s.must(t, "hq observe r1 hq=staged", "hq observe r1 hq=delivered", "hq level "+c.level, "hq wait 200h", "hq observe r1")
		if got := s.run(t, "hq views web:v hq hq/late"); got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

// TestTakenOver: a rollout says which one took over a ref, and when, also with so many refs that its step does not
// name them all. From level 4 it does not need the step.
func TestTakenOver(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		level uint32
		taken int
	}{{3, 1}, {3, 30}, {4, 1}, {4, 30}} {
		m, taken := headquarters(c.level), c.taken
		start := func(id string, second int64, refs int) {
			t.Helper()
			r := &catalogv1.Rollout{Id: id, Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "w", Groups: []string{"hq"},
				MaxConcurrent: 1, OnFailure: "pause", OnOffline: "wait"}}}}
			for i := range refs {
				r.Items = append(r.Items, &catalogv1.RolloutItem{Repository: fmt.Sprintf("a-repository-with-a-long-name/%02d", i), Tag: "v1",
					Target: descriptor(id)})
			}
			if err := m.Apply(&catalogv1.Command{Level: c.level, Time: timestamppb.New(time.Unix(second, 0)), Changes: []*catalogv1.Change{
				{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r, Supersede: true,
					Others: catalog.OthersFinish}}}}})[0].Err; err != nil {
				t.Fatal(err)
			}
		}
		start("r1", 1000, 31)
		start("r2", 2000, taken)
		r := m.Snapshot().Rollout("r1")
		for _, it := range r.Items[:taken] {
			if by, at := catalog.TakenOver(r, it); by != "r2" || at.Unix() != 2000 {
				t.Errorf("%d refs: %s was taken over by %s at %v", taken, it.Repository, by, at)
			}
		}
		r.Steps = nil
		if by, at := catalog.TakenOver(r, r.Items[0]); by != "r2" || at.IsZero() != (c.level == 3) {
			t.Errorf("level %d, without steps: by %s at %v", c.level, by, at)
		}
	}
}
