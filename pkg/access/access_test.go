package access_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/access"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func table() *catalogv1.Access {
	return &catalogv1.Access{Version: 1, Bindings: []*catalogv1.AccessBinding{
		{Role: "admin", Users: []string{"alice"}},
		{Role: "operator", Users: []string{"hq/guangdong/bob"}, Groups: []string{"hq/guangdong/**"}},
		{Role: "publisher", Users: []string{"ci"}, Repositories: []string{"app/**"}},
		{Role: "publisher", Users: []string{"ci"}, Repositories: []string{"web/*"}},
		{Role: "approver", Users: []string{"carol"}, Teams: []string{"release"}},
		{Role: "viewer", Users: []string{access.Everybody}, Groups: []string{"hq/guangdong"}},
	}}
}

// TestCheck asks for each role what it allows, where, and for which repositories.
func TestCheck(t *testing.T) {
	do := func(v access.Verb, group string, repositories ...string) access.Action {
		return access.Action{Verb: v, Group: group, Repositories: repositories}
	}
	for _, tt := range []struct {
		name   string
		action access.Action
		denied string // part of the error; empty: allowed
	}{
		{"alice", do(access.Administer, "hq"), ""},
		{"alice", do(access.Publish, "hq"), ""},
		{"local", do(access.Administer, "hq"), ""},
		{"mallory", do(access.View, "hq"), "mallory is not allowed to view in group hq: this needs the role viewer"},
		{"mallory", do(access.View, "hq/guangdong"), ""},
		{"mallory", do(access.Operate, "hq/guangdong"), "role operator"},
		{"hq/guangdong/bob", do(access.Operate, "hq/guangdong"), ""},
		{"hq/guangdong/bob", do(access.Operate, "hq/guangdong/foshan"), ""},
		{"hq/guangdong/bob", do(access.Operate, "hq/guangdongx"), "in group hq/guangdongx"},
		{"hq/guangdong/bob", do(access.View, "hq"), "role viewer"},
		{"bob", do(access.Operate, "hq/guangdong"), "role operator"}, // another person of the same name
		{"ci", do(access.Publish, "hq", "app/web", "web/shop"), ""},
		{"ci", do(access.Publish, "hq", "app/web", "base/os"), "for repository base/os: this needs the role publisher"},
		{"ci", do(access.Publish, "hq"), "for all repositories"},
		{"ci", do(access.View, "hq/guangdong/foshan"), ""},
		{"ci", do(access.Approve, "hq", "app/web"), "role approver"},
		{"ci", do(access.Administer, "hq"), "role admin"},
		{"carol", do(access.Approve, "hq", "app/web"), ""},
	} {
		err := access.Check(table(), access.Person{Name: tt.name}, tt.action)
		var denied *access.Denied
		switch {
		case tt.denied == "" && err != nil:
			t.Errorf("%s, %v: %v", tt.name, tt.action, err)
		case tt.denied != "" && (!errors.As(err, &denied) || !strings.Contains(err.Error(), tt.denied)):
			t.Errorf("%s, %v: %v, want %q", tt.name, tt.action, err, tt.denied)
		}
	}
	team := access.Person{Name: "oidc:dan", Teams: []string{"release"}}
	if err := access.Check(table(), team, do(access.Approve, "hq")); err != nil {
		t.Errorf("a member of the team: %v", err)
	}
	for _, open := range []*catalogv1.Access{nil, {Version: 3, Grants: []*catalogv1.Grant{{Groups: []string{"hq"}}}}} {
		if err := access.Check(open, access.Person{Name: "mallory"}, do(access.Administer, "hq")); err != nil {
			t.Errorf("without bindings: %v", err)
		}
		dan := access.Person{Name: "oidc:dan"}
		if err := access.Check(open, dan, do(access.View, "hq")); err != nil {
			t.Errorf("without bindings, a login can't view: %v", err)
		}
		if err := access.Check(open, dan, do(access.Operate, "hq")); err == nil || !strings.Contains(err.Error(), "until roles apply") {
			t.Errorf("without bindings, a login operates: %v", err)
		}
	}
}

func TestViews(t *testing.T) {
	for name, want := range map[string]string{"hq/guangdong/bob": "[hq/guangdong hq/guangdong/**] false", "carol": "[] true", "local": "[] true", "x": "[hq/guangdong] false"} {
		groups, all := access.Views(table(), access.Person{Name: name})
		if got := fmt.Sprint(groups, all); got != want {
			t.Errorf("%s views %s, want %s", name, got, want)
		}
	}
	if _, all := access.Views(nil, access.Person{Name: "oidc:dan"}); !all {
		t.Error("without a table not everybody views everything")
	}
}

// TestMayApprove: a person may not approve what they started, under none of their names.
func TestMayApprove(t *testing.T) {
	listed := []*catalogv1.Person{{Names: []string{"carol", "oidc:c.diaz@example.com"}}, {Names: []string{"hq/gd/carol"}}}
	const another = "another person has to approve it"
	for _, tt := range []struct {
		approver, startedBy string
		people              []*catalogv1.Person
		want                string // part of the refusal; empty: it is allowed
	}{
		{"carol", "alice", nil, ""},
		{"carol", "carol", nil, "carol started this rollout, so " + another},
		{"carol", "carol", listed, "carol started this rollout, so " + another},
		{"oidc:Carol@example.com", "carol", nil, "carol started this rollout and may be the same person as oidc:Carol@example.com, so " +
			another + "; if they are two people, add {names: [oidc:Carol@example.com]} to 'people' in the access file"},
		{"carol", "hq/gd/carol", nil, another},
		{"hq/hn/carol", "hq/gd/carol", nil, another},
		{"oidc:EXAMPLE\\carol", "oidc:carol", nil, another},
		{"carol", "oidc:carol.diaz@example.com", nil, ""},
		{"carol", "oidc:c.diaz@example.com", nil, ""},
		{"carol", "oidc:c.diaz@example.com", listed, "carol started this rollout as oidc:c.diaz@example.com, so " + another},
		{"carol", "oidc:carol@example.com", listed, "add {names: [oidc:carol@example.com]}"}, // who also has another login
		{"oidc:carol@example.com", "carol", listed, "add {names: [oidc:carol@example.com]}"},
		{"carol", "hq/gd/c.diaz", listed, "add {names: [hq/gd/c.diaz]}"},
		{"carol", "hq/gd/carol", listed, ""},
		{"oidc:carol@example.com", "hq/gd/carol", listed, ""}, // one of them is listed
		{"hq/hn/carol", "oidc:carol@example.com", listed, another},
		{"local", "local", nil, ""},
	} {
		own := table()
		own.People = tt.people
		err := access.MayApprove(own, access.Person{Name: tt.approver}, tt.startedBy)
		if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%s approves what %s started: %v, want %q", tt.approver, tt.startedBy, err, tt.want)
		}
		own.AllowSelfApproval = true
		for _, open := range []*catalogv1.Access{own, nil} {
			if err := access.MayApprove(open, access.Person{Name: tt.approver}, tt.startedBy); err != nil {
				t.Error(err)
			}
		}
	}
}

// TestShown: somebody without a role sees no names, and not that everything is allowed.
func TestShown(t *testing.T) {
	for name, bindings := range map[string]int{"ci": 2, "mallory": 1} {
		got := access.Shown(&catalogv1.Access{Bindings: table().GetBindings()[:5], People: []*catalogv1.Person{
			{Names: []string{"alice", "oidc:al"}}, {Names: []string{name, "oidc:x"}}}}, access.Person{Name: name})
		if len(got.GetBindings()) != bindings || len(got.GetPeople()) != 1 || strings.Contains(got.String(), "alice") {
			t.Errorf("%s sees %v", name, got)
		}
		if err := access.Check(got, access.Person{Name: "mallory"}, access.Action{Verb: access.View}); err == nil {
			t.Errorf("%s: by what is shown, everybody may view", name)
		}
	}
	if got := access.Shown(&catalogv1.Access{}, access.Person{Name: "mallory"}); !access.Open(got) {
		t.Errorf("without a table: %v", got)
	}
}

// TestCheck_GrantsOnly checks that a table without bindings leaves the rules to the person who changed it.
func TestCheck_GrantsOnly(t *testing.T) {
	only := &catalogv1.Access{ChangedBy: "alice", Grants: []*catalogv1.Grant{{Groups: []string{"hq/gd"}}}}
	for name, admin := range map[string]bool{"alice": true, access.Local: true, "guest": false} {
		p := access.Person{Name: name}
		if err := access.Check(only, p, access.Action{Verb: access.Administer, Group: "hq"}); (err == nil) != admin {
			t.Errorf("%s administers: %v", name, err)
		}
		if err := access.Check(only, p, access.Action{Verb: access.Publish, Group: "hq"}); err != nil {
			t.Errorf("%s publishes: %v", name, err)
		}
	}
}
