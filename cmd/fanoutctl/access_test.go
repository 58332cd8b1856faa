package main

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/pkg/access"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestAccess(t *testing.T) {
	held := &catalogv1.Access{Version: 4, Bindings: []*catalogv1.AccessBinding{
		{Role: "admin", Users: []string{"alice"}},
		{Role: "operator", Users: []string{"hq/gd/bob"}, Groups: []string{"hq/gd/**"}},
		{Role: "publisher", Users: []string{"ci"}, Repositories: []string{"app/**"}},
		{Role: "approver", Teams: []string{"release"}}, {Role: "operator", Teams: []string{"operators"}},
	}, People: []*catalogv1.Person{{Names: []string{"carol", "oidc:cd@example.com"}}}, Revocations: []*catalogv1.Revocation{{Id: "user/mallory", By: "alice"}}}
	var asked *adminv1.SetAccessRequest
	server := onSocket(t, &fake{
		access: func() (*adminv1.AccessResponse, error) { return &adminv1.AccessResponse{Access: held}, nil },
		setAccess: func(r *adminv1.SetAccessRequest) (*adminv1.SetAccessResponse, error) {
			asked = r
			return &adminv1.SetAccessResponse{Access: r.GetAccess()}, nil
		},
		version: func(context.Context) (*adminv1.VersionResponse, error) {
			return &adminv1.VersionResponse{Group: "hq"}, nil
		},
	})
	for _, tt := range []struct {
		args string
		code int
		out  string
	}{
		{"list", exitOK, "publisher  ci"},
		{"list", exitOK, "user/mallory"},
		{"list", exitOK, "NAMES OF ONE PERSON\ncarol, oidc:cd@example.com\n"},
		{"list -o json", exitOK, `"oidc:cd@example.com"`},
		{"can alice policy apply", exitOK, "yes"},
		{"can ci promote app/web:1.4", exitOK, "yes"},
		{"can ci promote base/os:1", exitFailed, "no: ci is not allowed to publish for repository base/os: this needs the role publisher"},
		{"can ci rollout approve app/web:1.4", exitFailed, "role approver"},
		{"can dan rollout approve app/web:1.4 --team release", exitOK, "yes"},
		{"can hq/gd/bob freeze hq/gd/foshan", exitOK, "yes"},
		{"can hq/gd/bob freeze hq/hn", exitFailed, "in group hq/hn"},
		{"can hq/gd/bob token create hq/gd", exitOK, "yes"},
		{"can dan token create hq/gd --team operators", exitOK, "yes"},
		{"can dan token create hq --team operators", exitFailed, "role admin"},
		{"can dan ca unrevoke --team operators", exitFailed, "role admin"},
		{"can dan ca revoke user --team operators", exitFailed, "role admin"},
		{"can dan member add hq --team operators", exitFailed, "role admin"},
		{"can dan token delete hq --team operators", exitOK, "yes"},
		{"can ci tree", exitOK, "yes"},
		{"can ci harbor cutover", exitFailed, "role admin"},
		{"can mallory tree", exitFailed, "role viewer"},
		{"can alice fly", exitFailed, ""},
		{"can alice tree hq hn", exitFailed, ""},
	} {
		r := runCtl(t, append([]string{"--server", server, "access"}, strings.Fields(tt.args)...)...)
		if r.code != tt.code && !(tt.out == "" && r.code == exitUsage) || !strings.Contains(r.out, tt.out) {
			t.Errorf("%s: %+v", tt.args, r)
		}
	}
	held = access.Shown(held, access.Person{Name: "mallory"}) // as she asks herself
	for args, want := range map[string]string{"list": "You have no role", "can mallory publish app:1": "no: "} {
		if r := runCtl(t, append([]string{"--server", server, "access"}, strings.Fields(args)...)...); !strings.Contains(r.out, want) || strings.Contains(r.out, "everything") {
			t.Errorf("%s of somebody without a role: %+v", args, r)
		}
	}
	file := "apiVersion: fanout/v1\nkind: Access\nmetadata: {name: default}\nspec: {bindings: [{role: admin, users: [alice]}]}\n"
	if r := runTyping(t, file, "--server", server, "access", "apply", "-f", "-", "--force"); r.code != exitOK || !asked.GetForce() ||
		asked.GetAccess().GetBindings()[0].GetUsers()[0] != "alice" {
		t.Errorf("%+v, %v", r, asked)
	}
	if r := runCtl(t, "--server", server, "access", "delete"); r.code != exitOK || asked.GetAccess() != nil || !strings.Contains(r.out, "everybody") {
		t.Errorf("%+v, %v", r, asked)
	}
}

// TestActions_NameCommands: `access can` knows what each command needs.
func TestActions_NameCommands(t *testing.T) {
	commands := map[string]*cobra.Command{}
	var walk func(*cobra.Command)
	root := newApp(strings.NewReader(""), io.Discard, io.Discard, func(string) string { return "" }).rootCommand()
	walk = func(c *cobra.Command) {
		commands[strings.TrimPrefix(c.CommandPath(), root.Name()+" ")] = c
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk(root)
	for name := range commandMethods {
		if strings.Contains(name, " --") || name == "ca revoke user" {
			continue
		}
		if commands[name] == nil {
			t.Errorf("there is no command %q", name)
		}
		if v := requiredVerb(name, "hq/gd"); v == "" || v == access.View {
			t.Errorf("%s needs %q", name, v)
		}
	}
	for _, parent := range []string{"rollout", "member", "policy", "deletions", "conflicts", "access", "catalog", "epoch", "group", "plan", "release"} {
		for _, c := range commands[parent].Commands() {
			name := parent + " " + c.Name()
			reads := map[string]bool{"list": true, "show": true, "watch": true, "report": true, "status": true, "schema": true, "can": true}[c.Name()]
			if _, decided := commandMethods[name]; decided == reads {
				t.Errorf("%s: it reads: %v, and actions has it: %v", name, reads, decided)
			}
		}
	}
}
