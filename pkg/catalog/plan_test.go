package catalog

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// planMachine is a headquarters that keeps plans.
func planMachine(t *testing.T) (*Machine, func(level uint32, c *catalogv1.Change) error) {
	t.Helper()
	m := New()
	apply := func(level uint32, c *catalogv1.Change) error {
		return m.Apply(&catalogv1.Command{Actor: "ann", Level: level, Time: timestamppb.New(time.Unix(1000, 0)),
			Changes: []*catalogv1.Change{c}})[0].Err
	}
	if err := apply(0, &catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}}); err != nil {
		t.Fatal(err)
	}
	return m, apply
}

func planChange(name, file string) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_SetPlan{SetPlan: &catalogv1.SetPlan{Name: name, File: []byte(file)}}}
}

// TestSetPlan: plans are kept by name, also by a restored machine, and their number and size are limited.
func TestSetPlan(t *testing.T) {
	m, apply := planMachine(t)
	for _, x := range []struct {
		name, file string
		level      uint32
		err        error
	}{
		{"b", "1", 2, ErrUnknown}, {"b", "1", 3, nil}, {"a", "1", 3, nil}, {"b", "2", 3, nil}, {"b", "2", 3, ErrUnchanged},
		{"c", "", 3, ErrUnchanged}, {"", "1", 3, ErrInvalid}, {"c", strings.Repeat("x", MaxPlan+1), 3, ErrInvalid},
	} {
		if err := apply(x.level, planChange(x.name, x.file)); !errors.Is(err, x.err) || (err == nil) != (x.err == nil) {
			t.Errorf("%s=%.3s at level %d: %v, want %v", x.name, x.file, x.level, err, x.err)
		}
	}
	before := m.Snapshot()
	if err := apply(3, planChange("a", "")); err != nil {
		t.Fatal(err)
	}
	if got := before.Plans(); len(got) != 2 || got[0].Name != "a" || got[0].By != "ann" || got[0].At.AsTime().Unix() != 1000 {
		t.Errorf("an earlier snapshot changed: %v", got)
	}
	var b bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	back, err := Restore(&b)
	if err != nil || len(back.Snapshot().Plans()) != 1 || string(back.Snapshot().Plan("b").GetFile()) != "2" ||
		back.Snapshot().Plan("a") != nil {
		t.Errorf("restored: %v, %v", back.Snapshot().Plans(), err)
	}
	for i := range 300 {
		err = apply(3, planChange(fmt.Sprint("p", i), "x"))
		if err != nil {
			break
		}
	}
	if !errors.Is(err, ErrInvalid) || len(m.plans) != MaxPlans {
		t.Errorf("%d plans: %v", len(m.plans), err)
	}
}

// TestStartRollout_RemembersItsRelease: the release file of a rollout is kept from level 3 on. Members of earlier
// versions ignore it, so it has no effect below.
func TestStartRollout_RemembersItsRelease(t *testing.T) {
	m, apply := planMachine(t)
	start := func(level uint32, id, tag string, f *catalogv1.ReleaseFile) error {
		return apply(level, &catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{
			Rollout: &catalogv1.Rollout{Id: id, Release: f,
				Items: []*catalogv1.RolloutItem{{Repository: "web", Tag: tag, Target: &catalogv1.Descriptor{
					MediaType: "application/vnd.oci.image.manifest.v1+json", Digest: "sha256:" + strings.Repeat("a", 64), Size: 5}}},
				Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "all", Groups: []string{"hq/a"}, MaxConcurrent: 1,
					OnFailure: OnFailurePause, OnOffline: OnOfflineSkip}}}}}}})
	}
	file := func(version string) *catalogv1.ReleaseFile {
		return &catalogv1.ReleaseFile{Name: "shop", Version: version, Sha256: strings.Repeat("0", 64), Notes: "a\nb"}
	}
	for i, x := range []struct {
		level uint32
		file  *catalogv1.ReleaseFile
		err   error
		kept  bool
	}{
		{2, file("1"), nil, false}, {2, &catalogv1.ReleaseFile{}, nil, false}, {3, &catalogv1.ReleaseFile{}, ErrInvalid, false},
		{3, file("1"), nil, true}, {3, file("2"), nil, true}, {3, nil, nil, false},
	} {
		id := fmt.Sprint("r", i)
		err := start(x.level, id, id, x.file)
		if !errors.Is(err, x.err) || (err == nil) != (x.err == nil) {
			t.Errorf("%s: %v, want %v", id, err, x.err)
		}
		if got := m.Snapshot().Rollout(id).GetRelease(); x.kept != proto.Equal(got, x.file) && x.file != nil {
			t.Errorf("%s remembers %v", id, got)
		}
	}
	// It is remembered longer than the rollout.
	end := func(id string) {
		if err := apply(3, &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{Id: id, Verb: SteerAbort}}}); err != nil {
			t.Fatal(err)
		}
	}
	end("r3")
	end("r4")
	for i := range 2*maxEnded + 1 {
		id := fmt.Sprint("s", i)
		if err := start(3, id, id, nil); err != nil {
			t.Fatal(err)
		}
		end(id)
	}
	var b bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	back, err := Restore(&b)
	if err != nil {
		t.Fatal(err)
	}
	got := back.Snapshot().Released("shop")
	if len(got) != 2 || got[1].Release.Version != "2" || got[1].Rollout != "r4" || got[1].Phase != RolloutAborted || got[1].Release.Notes != "" {
		t.Errorf("released were %v", got)
	}
	if r := back.Snapshot().Rollout("r4"); r != nil {
		t.Errorf("the rollout is still kept: %v", r)
	}
}
