package catalog

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func bob() *catalogv1.Access {
	return &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{{Role: RoleAdmin, Users: []string{"bob"}}}}
}

func setAccess(m *Machine, level uint32, a *catalogv1.Access, expect uint64) error {
	return m.Apply(&catalogv1.Command{Level: level, Actor: "alice", Changes: []*catalogv1.Change{
		{Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: a, Expect: expect}}}}})[0].Err
}

// TestSetAccess_Headquarters counts the versions, and keeps the table in snapshots.
func TestSetAccess_Headquarters(t *testing.T) {
	m := New()
	m.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}}}})
	m.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: AccessLevel}}}}})
	for _, tt := range []struct {
		name   string
		level  uint32
		table  *catalogv1.Access
		expect uint64
		want   error
	}{
		{"with an older member", AccessLevel - 1, bob(), 0, ErrUnknown},
		{"unknown role", AccessLevel, &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{{Role: "owner", Users: []string{"bob"}}}}, 0, ErrInvalid},
		{"first", AccessLevel, bob(), 0, nil},
		{"again", AccessLevel, bob(), 1, ErrUnchanged},
		{"based on another version", AccessLevel, nil, 7, ErrConflict},
		{"removed", AccessLevel, nil, 1, nil},
		{"back", AccessLevel, bob(), 2, nil},
	} {
		if err := setAccess(m, tt.level, tt.table, tt.expect); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", tt.name, err, tt.want)
		}
	}
	got := m.Snapshot().Access()
	if got.GetVersion() != 3 || got.GetEpoch() != "e" || got.GetChangedBy() != "alice" || !haveSameRules(got, bob()) {
		t.Errorf("got %v", got)
	}
	var b bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	if back, err := Restore(&b); err != nil || !proto.Equal(back.Snapshot().Access(), got) {
		t.Errorf("restored: %v, %v", back.Snapshot().Access(), err)
	}
}

// TestNewerAccess: a group never goes back to an older table of the same headquarters.
func TestNewerAccess(t *testing.T) {
	at := func(epoch string, version uint64) *catalogv1.Access {
		return &catalogv1.Access{Epoch: epoch, Version: version}
	}
	for _, tt := range []struct {
		told, held *catalogv1.Access
		want       bool
	}{
		{nil, at("a", 1), false},
		{at("a", 0), nil, false},
		{at("a", 1), nil, true},
		{at("a", 2), at("a", 1), true},
		{at("a", 1), at("a", 1), false},
		{at("a", 1), at("a", 2), false},
		{at("b", 0), at("a", 2), true},
	} {
		if got := NewerAccess(tt.told, tt.held); got != tt.want {
			t.Errorf("%v after %v: %v", tt.told, tt.held, got)
		}
	}
}

// TestGranted: a group has what grants name for it, or else for the nearest group above it.
func TestGranted(t *testing.T) {
	table := &catalogv1.Access{Grants: []*catalogv1.Grant{
		{Groups: []string{"hq/guangdong"}, Repositories: []string{"app/**"}},
		{Groups: []string{"hq/guangdong/foshan"}, Repositories: []string{"tools/*"}},
		{Groups: []string{"hq/*/foshan"}, Repositories: []string{"web"}},
	}}
	for _, tt := range []struct {
		group, repository string
		want              bool
	}{
		{"hq/guangdong", "app/web", true},
		{"hq/guangdong", "tools/a", false},
		{"hq/guangdong/shenzhen", "app/web", true},
		{"hq/guangdong/shenzhen", "tools/a", false},
		{"hq/guangdong/foshan", "tools/a", true},
		{"hq/guangdong/foshan", "web", true},
		{"hq/guangdong/foshan", "app/web", false},
		{"hq/hainan", "base", true},
	} {
		if got := MayHave(table, tt.group, tt.repository); got != tt.want {
			t.Errorf("%s, %s: %v", tt.group, tt.repository, got)
		}
	}
	if !MayHave(nil, "hq/hainan", "base") {
		t.Error("without grants a repository is refused")
	}
}

// TestSetAccess_AfterAuthority: a table that has only an authority doesn't count as decided, and a restored
// catalog brings its revocations.
func TestSetAccess_AfterAuthority(t *testing.T) {
	m := New()
	m.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}}}})
	if err := m.changeAccess("fanoutd", func(a *catalogv1.Access) {
		a.Authority = &catalogv1.Authority{Key: []byte("k"), Trusted: [][]byte{make([]byte, 32)}}
	}); err != nil {
		t.Fatal(err)
	}
	if m.access.GetDecided() {
		t.Error("an authority decided who may do what")
	}
	saved := bob()
	saved.Revocations = []*catalogv1.Revocation{{Id: "user/mallory", At: timestamppb.New(time.Unix(1e9, 0)), By: "alice"}}
	if err := setAccess(m, AccessLevel, saved, 0); err != nil {
		t.Fatal(err)
	}
	if a := m.access; !a.GetDecided() || len(a.GetRevocations()) != 1 || string(a.GetAuthority().GetKey()) != "k" {
		t.Errorf("got %v", a)
	}
	if err := setAccess(m, AccessLevel, nil, 0); err != nil || len(m.access.GetRevocations()) != 1 {
		t.Errorf("removing the bindings: %v, %v", err, m.access)
	}
	if err := setAccess(m, AccessLevel, &catalogv1.Access{}, 0); !errors.Is(err, ErrUnchanged) {
		t.Errorf("again: %v", err)
	}
}

// TestAccessChanges sets tables at two members of a group, of which one decodes the people as a field that it doesn't
// know. Both decide alike and have the same state, also if a table differs in its people alone.
func TestAccessChanges(t *testing.T) {
	people := func(names ...string) *catalogv1.Access {
		a := bob()
		a.People = []*catalogv1.Person{{Names: names}}
		return a
	}
	forgetPeople := func(a *catalogv1.Access) {
		field, err := proto.Marshal(&catalogv1.Access{People: a.GetPeople()})
		if err != nil {
			t.Fatal(err)
		}
		a.People = nil
		a.ProtoReflect().SetUnknown(field)
	}
	found := []*catalogv1.Change{{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}}}
	today, older := New(), New()
	today.Apply(&catalogv1.Command{Changes: found})
	older.Apply(&catalogv1.Command{Changes: found})
	open := bob()
	open.AllowSelfApproval = true
	for i, next := range []*catalogv1.Access{bob(), people("carol", "oidc:carol"), people("carol"), bob(), people("carol"),
		open, people("dan"), nil, {People: people("eve").GetPeople()}, nil} {
		for try, want := range []error{nil, ErrUnchanged} {
			cmd := &catalogv1.Command{Level: AccessLevel, Actor: "alice", Changes: AccessChanges(today.Snapshot().Access(), next)}
			results := today.Apply(cmd)
			cmd = proto.CloneOf(cmd)
			for _, c := range cmd.GetChanges() {
				forgetPeople(c.GetSetAccess().GetAccess())
			}
			for j, r := range older.Apply(cmd) {
				if !errors.Is(r.Err, want) || !errors.Is(results[j].Err, want) {
					t.Errorf("table %d, attempt %d: %v, and %v at the older member, want %v", i, try, results[j].Err, r.Err, want)
				}
			}
		}
		if next == nil {
			next = &catalogv1.Access{}
		}
		if got := today.Snapshot().Access(); !haveSameRules(got, next) || !samePeople(got, next) {
			t.Errorf("table %d: got %v", i, got)
		}
		var a, b bytes.Buffer
		if _, err := today.Snapshot().WriteTo(&a); err != nil {
			t.Fatal(err)
		}
		if _, err := older.Snapshot().WriteTo(&b); err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(a.Bytes(), b.Bytes()) {
			t.Errorf("table %d: the states differ", i)
		}
	}
}

// TestMayHave_FaultyGrant checks that a stored grant that no group can match limits groups, and gives none more.
func TestMayHave_FaultyGrant(t *testing.T) {
	table := &catalogv1.Access{Grants: []*catalogv1.Grant{
		{Groups: []string{"HQ/gd/**"}, Repositories: []string{"app/**"}},
		{Groups: []string{"hq/hn"}, Repositories: []string{"app/**", "base/**"}},
		{Groups: []string{"hn/changsha"}, Repositories: []string{"app/**", "secret/**"}},
	}}
	for group, want := range map[string][3]bool{
		"hq/gd/sz": {true, false, false}, "hq/hn": {true, true, false}, "hq/hn/changsha": {true, false, false},
		"hq/other": {true, true, true},
	} {
		for i, repository := range []string{"app/web", "base/os", "secret/key"} {
			if got := MayHave(table, group, repository); got != want[i] {
				t.Errorf("%s may have %s: %v", group, repository, got)
			}
		}
	}
}

// A table that differs only in the limit for passwords is a change, but only once all members can see that.
func TestSetAccess_LimitPasswords(t *testing.T) {
	m := New()
	m.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}}}})
	limited := bob()
	limited.LimitPasswords = new(true)

	for i, tt := range []struct {
		level uint32
		table *catalogv1.Access
		want  error
	}{
		{feature.LimitPasswords - 1, bob(), nil},
		{feature.LimitPasswords - 1, limited, ErrUnchanged},
		{feature.LimitPasswords, limited, nil},
		{feature.LimitPasswords, limited, ErrUnchanged},
		{feature.LimitPasswords, bob(), nil},
	} {
		if err := setAccess(m, tt.level, tt.table, 0); !errors.Is(err, tt.want) {
			t.Errorf("step %d: got %v, want %v", i, err, tt.want)
		}
	}
}
