package catalog

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// joinMachine is a headquarters at the level of tokens, with a clock that the test sets.
type joinMachine struct {
	*Machine
	now time.Time
}

func newJoinMachine() *joinMachine {
	m := &joinMachine{New(), time.Date(2031, 1, 1, 0, 0, 0, 0, time.UTC)}
	_ = m.change(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}})
	_ = m.change(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: AccessLevel}}})
	return m
}

func (m *joinMachine) change(c *catalogv1.Change) error {
	return m.Apply(&catalogv1.Command{Level: AccessLevel, Actor: "alice", Time: timestamppb.New(m.now),
		Changes: []*catalogv1.Change{c}})[0].Err
}

func sum(b byte) []byte { return bytes.Repeat([]byte{b}, keyOrChecksumBytes) }

func (m *joinMachine) add(key byte, site string, valid time.Duration) error {
	return m.change(&catalogv1.Change{Kind: &catalogv1.Change_AddToken{AddToken: &catalogv1.AddToken{Token: &catalogv1.JoinToken{
		Key: sum(key), Group: "hq/gd", Site: site, EndsAt: timestamppb.New(m.now.Add(valid))}}}})
}

func (m *joinMachine) use(key byte, site string, by byte) error {
	return m.change(&catalogv1.Change{Kind: &catalogv1.Change_UseToken{UseToken: &catalogv1.UseToken{
		Key: sum(key), Group: "hq/gd", Site: site, UsedBy: sum(by)}}})
}

// TestTokens: a token is good for one key of one site, until it ends.
func TestTokens(t *testing.T) {
	m := newJoinMachine()
	check := func(what string, got, want error) {
		t.Helper()
		if !errors.Is(got, want) {
			t.Errorf("%s: %v, want %v", what, got, want)
		}
	}
	check("add", m.add(1, "gd-a", time.Hour), nil)
	check("add again", m.add(1, "gd-a", time.Hour), ErrUnchanged)
	check("without a site", m.add(2, "", time.Hour), ErrInvalid)
	check("another site", m.use(1, "gd-b", 1), ErrToken)
	check("another token", m.use(3, "gd-a", 1), ErrToken)
	check("use", m.use(1, "gd-a", 1), nil)
	check("the same key again", m.use(1, "gd-a", 1), ErrUnchanged)
	check("another key", m.use(1, "gd-a", 2), ErrToken)

	var b bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	if back, err := Restore(&b); err != nil || len(back.Snapshot().Tokens()) != 1 ||
		!proto.Equal(back.Snapshot().Tokens()[0], m.Snapshot().Tokens()[0]) {
		t.Errorf("restored: %v", err)
	}
	m.now = m.now.Add(time.Hour)
	check("ended", m.use(1, "gd-a", 1), ErrToken)
	check("a later one", m.add(4, "gd-a", time.Hour), nil)
	if got := m.tokens; len(got) != 1 || got[0].Key[0] != 4 {
		t.Errorf("ended tokens stay: %v", got)
	}
	check("delete", m.change(&catalogv1.Change{Kind: &catalogv1.Change_DeleteToken{DeleteToken: &catalogv1.DeleteToken{Key: sum(4)}}}), nil)
	check("deleted", m.use(4, "gd-a", 1), ErrToken)
}

// TestRevocations: they are part of the access table, and no file with roles changes them.
func TestRevocations(t *testing.T) {
	m := newJoinMachine()
	set := func(id string, undo bool) error {
		return m.change(&catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: &catalogv1.SetRevocation{
			Revocation: &catalogv1.Revocation{Id: id}, Undo: undo}}})
	}
	authority := func(key byte, at time.Duration) error {
		return m.change(&catalogv1.Change{Kind: &catalogv1.Change_SetAuthority{SetAuthority: &catalogv1.SetAuthority{
			Authority: &catalogv1.Authority{Key: []byte{key}, Trusted: [][]byte{sum(key)}, ChangedAt: timestamppb.New(m.now.Add(at))}}}})
	}
	if err := errors.Join(set("user/bob", false), set("user/eve", false), authority(1, 0), authority(2, time.Minute)); err != nil {
		t.Fatal(err)
	}
	if err := authority(1, 0); !errors.Is(err, ErrUnchanged) {
		t.Errorf("older files replace newer ones: %v", err)
	}
	if err := errors.Join(setAccess(m.Machine, AccessLevel, bob(), 0), set("user/bob", true)); err != nil {
		t.Fatal(err)
	}
	got := m.Snapshot().Access()
	if len(got.Revocations) != 1 || got.Revocations[0].Id != "user/eve" || got.Revocations[0].By != "alice" ||
		!got.Revocations[0].At.AsTime().Equal(m.now) || got.Version != 6 || got.Authority.Key[0] != 2 || len(got.Bindings) != 1 {
		t.Errorf("got %v", got)
	}
	if err := set("user/bob", true); !errors.Is(err, ErrUnchanged) {
		t.Errorf("undone twice: %v", err)
	}
}
