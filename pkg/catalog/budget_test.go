package catalog_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func applyAtLevel(m *catalog.Machine, level uint32, c *catalogv1.Change) error {
	return m.Apply(&catalogv1.Command{Level: level, Actor: "ann", Time: timestamppb.New(m.Snapshot().Clock()),
		Changes: []*catalogv1.Change{c}})[0].Err
}

// TestBudgets: budgets are a new version of the access table, but decide nothing about roles, and survive a new table.
func TestBudgets(t *testing.T) {
	m := populated(t)
	set := func(level uint32, list ...*catalogv1.Budget) error {
		return applyAtLevel(m, level, &catalogv1.Change{Kind: &catalogv1.Change_SetBudgets{
			SetBudgets: &catalogv1.SetBudgets{Budgets: list}}})
	}
	office := &catalogv1.Budget{Name: "office", Link: []*catalogv1.RatePeriod{{Days: 62, From: 480, To: 1140, Rate: 2e6}}}
	if err := set(4, office); !errors.Is(err, catalog.ErrUnknown) {
		t.Errorf("with an old member: %v", err)
	}
	for name, b := range map[string]*catalogv1.Budget{
		"twice": office, "no name": {}, "pattern": {Name: "a", Groups: []string{"["}},
		"no days":  {Name: "a", Children: []*catalogv1.RatePeriod{{}}},
		"too late": {Name: "a", Link: []*catalogv1.RatePeriod{{Days: 1, To: 1441}}},
		"too big":  {Name: strings.Repeat("a", 1<<16)},
	} {
		if err := set(5, office, b); !errors.Is(err, catalog.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	before := m.Snapshot().Access()
	if err := set(5, office); err != nil {
		t.Fatal(err)
	}
	if a := m.Snapshot().Access(); a.GetDecided() != before.GetDecided() || !catalog.NewerAccess(a, before) {
		t.Errorf("the table is %v", a)
	}
	if err := set(5, office); !errors.Is(err, catalog.ErrUnchanged) {
		t.Errorf("again: %v", err)
	}
	table := &catalogv1.Access{AllowSelfApproval: true, Budgets: []*catalogv1.Budget{{Name: "other"}}}
	if err := applyAtLevel(m, 5, &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{
		SetAccess: &catalogv1.SetAccess{Access: table}}}); err != nil {
		t.Fatal(err)
	}
	if got := m.Snapshot().Budgets(); len(got) != 1 || !proto.Equal(got[0], office) {
		t.Errorf("after a new table: %v", got)
	}
}

// TestRateOverride: an override has an end that is near, and is in snapshots.
func TestRateOverride(t *testing.T) {
	m, now := catalog.New(), time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	m.Apply(&catalogv1.Command{Time: timestamppb.New(now)})
	set := func(level uint32, o *catalogv1.RateOverride) error {
		return applyAtLevel(m, level, &catalogv1.Change{Kind: &catalogv1.Change_SetRateOverride{
			SetRateOverride: &catalogv1.SetRateOverride{Override: o}}})
	}
	lasting := func(d time.Duration) *catalogv1.RateOverride {
		return &catalogv1.RateOverride{Rate: -1, Until: timestamppb.New(now.Add(d))}
	}
	if err := set(4, lasting(time.Hour)); !errors.Is(err, catalog.ErrUnknown) {
		t.Errorf("with an old member: %v", err)
	}
	for _, o := range []*catalogv1.RateOverride{{}, lasting(0), lasting(catalog.MaxRateOverride + time.Hour)} {
		if err := set(5, o); !errors.Is(err, catalog.ErrInvalid) {
			t.Errorf("%v: %v", o, err)
		}
	}
	want := lasting(catalog.MaxRateOverride)
	if err := set(5, want); err != nil {
		t.Fatal(err)
	}
	var saved bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&saved); err != nil {
		t.Fatal(err)
	}
	restored, err := catalog.Restore(&saved)
	if err != nil || !proto.Equal(restored.Snapshot().RateOverride(), want) {
		t.Fatalf("the override is not restored: %v", err)
	}
	if err := set(5, nil); err != nil || m.Snapshot().RateOverride() != nil {
		t.Errorf("ending it: %v", err)
	}
	if err := set(5, nil); !errors.Is(err, catalog.ErrUnchanged) {
		t.Errorf("ending it again: %v", err)
	}
}
