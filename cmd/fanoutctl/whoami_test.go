package main

import (
	"context"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestWhoami(t *testing.T) {
	const carol = "oidc:carol@example.com"
	roles := &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
		{Role: "admin", Users: []string{"alice"}},
		{Role: "operator", Users: []string{"bob", "dan"}, Groups: []string{"hq/gd/**"}},
		{Role: "approver", Teams: []string{"release", "security"}},
	}}
	type details = adminv1.CallerDetails

	for name, c := range map[string]struct {
		caller         string
		table          *catalogv1.Access
		details        *details
		want, unwanted string
	}{
		"a regional role":       {"bob", roles, &details{}, "operator bob hq/gd/**", "dan"},
		"a team's role":         {carol, roles, &details{Teams: []string{"release"}}, "approver team release all", "security"},
		"no role":               {"eve", roles, &details{}, "You have no role", "admin "},
		"the agent's machine":   {"local", roles, &details{}, "you may do everything here", "no role"},
		"no roles":              {"bob", nil, &details{}, "you may: view, operate, publish, approve, administer.", "no role."},
		"a login without roles": {carol, nil, &details{}, "you may: view.", "too old"},
		"too many teams":        {carol, roles, &details{TeamsOmitted: true}, "left out your groups", "You have no role"},
		"roles are not known":   {"bob", nil, &details{RolesUnknown: "no parent yet"}, "not known: no parent yet", "you may"},
		"an older agent":        {"alice", roles, nil, "admin alice all", "too old"},
		"a login at that agent": {carol, roles, nil, "too old to report your teams", "You have no role"},
	} {
		server := onSocket(t, &fake{
			access: func() (*adminv1.AccessResponse, error) {
				return &adminv1.AccessResponse{Caller: c.caller, Access: c.table, CallerDetails: c.details}, nil
			},
			version: func(context.Context) (*adminv1.VersionResponse, error) {
				return &adminv1.VersionResponse{Site: "gd-a", Group: "hq/gd"}, nil
			},
		})

		r := runCtl(t, "--server", server, "whoami")
		text := strings.Join(strings.Fields(r.out), " ")
		namesBoth := strings.HasPrefix(text, "User: "+c.caller) && strings.Contains(text, "Agent: gd-a of hq/gd")
		if r.code != 0 || !namesBoth || !strings.Contains(text, c.want) || strings.Contains(text, c.unwanted) {
			t.Errorf("%s: %+v", name, r)
		}

		r = runCtl(t, "--server", server, "whoami", "-o", "json")
		if !strings.Contains(r.out, `"user": "`+c.caller+`"`) || strings.Contains(r.out, "null") {
			t.Errorf("%s, as JSON: %+v", name, r)
		}
	}
}
