package store_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/faultfs"
	"github.com/fanout-io/fanout/pkg/store"
)

func TestUpdateRefStates(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	var f faultfs.Faults
	s := open(t, store.Config{Dir: dir, Fault: f.Check})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(s.PutRefState("app/a:0007", store.RefState{Base: "sha256:7"}))
	must(s.PutRefState("app/a-b:1", store.RefState{}))
	must(s.PutRefState("app/ab:1", store.RefState{}))
	must(s.PutRefState("zoo:1", store.RefState{}))
	var refs []string
	for i := range 2500 {
		refs = append(refs, fmt.Sprintf("app/a:%04d", i))
	}
	must(s.UpdateRefStates(refs, func(_ string, st store.RefState, known bool) (store.RefState, bool) {
		return store.RefState{Existing: true}, !known
	}))
	killed := clone(t, dir)
	_ = s.Close()
	s = open(t, store.Config{Dir: killed, Fault: f.Check})
	n := 0
	must(s.RefStatesOf("app/a", func(tag string, st store.RefState) bool {
		if tag != fmt.Sprintf("%04d", n) || st.Existing != (n != 7) || (st.Base != "") != (n == 7) {
			t.Fatalf("%d: %s %+v", n, tag, st)
		}
		n++
		return true
	}))
	if n != len(refs) {
		t.Errorf("%d refs of app/a, want %d", n, len(refs))
	}
	if repos, err := s.Repositories(); err != nil ||
		!slices.Equal(repos, []string{"app/a-b", "app/a", "app/ab", "zoo"}) {
		t.Errorf("repositories %q, %v", repos, err)
	}
	must(s.UpdateRefStates([]string{"zoo:1"}, func(string, store.RefState, bool) (store.RefState, bool) {
		return store.RefState{}, true
	}))
	if _, known, err := s.RefState("zoo:1"); known || err != nil {
		t.Errorf("a ref that was removed is known: %v, %v", known, err)
	}
	f.FailAll("meta.ref.update", faultfs.ErrInjected)
	if err := s.UpdateRefStates(refs[:1], func(string, store.RefState, bool) (store.RefState, bool) {
		return store.RefState{}, true
	}); !errors.Is(err, faultfs.ErrInjected) {
		t.Errorf("UpdateRefStates: %v", err)
	}
	if err := s.UpdateRefStates([]string{""}, nil); !errors.Is(err, store.ErrInvalid) {
		t.Errorf("UpdateRefStates of a ref without a name: %v", err)
	}
}

func TestPutValues(t *testing.T) {
	t.Parallel()
	s := open(t, store.Config{Dir: t.TempDir()})
	if err := errors.Join(s.PutValue("gone", []byte("x")),
		s.PutValues(map[string][]byte{"a/1": []byte("1"), "a/2": []byte("2"), "gone": nil})); err != nil {
		t.Fatal(err)
	}
	if got, err := s.Values("a/"); err != nil || len(got) != 2 || string(got["2"]) != "2" {
		t.Errorf("%q, %v", got, err)
	}
	if _, err := s.Value("gone"); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("a removed value: %v", err)
	}
	if err := s.PutValues(map[string][]byte{"a/3": nil,
		"big": make([]byte, store.MaxValueBytes+1)}); !errors.Is(err, store.ErrTooLarge) {
		t.Errorf("PutValues: %v", err)
	}
}
