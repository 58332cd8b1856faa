package main

import (
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// documentedRoles returns the role for each command that docs/operate/security.md lists, in a province or at headquarters.
func documentedRoles(t *testing.T, atHeadquarters bool) map[string]string {
	t.Helper()
	text, err := os.ReadFile("../../docs/operate/security.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(text), "| role | may run |\n|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	roles, code := map[string]string{}, regexp.MustCompile("`([^`]+)`")
	for row := range strings.Lines(table) {
		if strings.Contains(row, "headquarters") && !atHeadquarters {
			continue
		}
		words := code.FindAllStringSubmatch(row, -1)
		for _, command := range words[1:] {
			roles[command[1]] = words[0][1]
		}
	}
	return roles
}

// TestRoles_AsDocumented: each role may run what the manual says, and nothing else.
func TestRoles_AsDocumented(t *testing.T) {
	t.Parallel()
	table := &catalogv1.Access{}
	for _, role := range catalog.Roles {
		table.Bindings = append(table.Bindings, &catalogv1.AccessBinding{Role: role, Users: []string{role}})
	}
	for _, group := range []string{"hq", "hq/gd"} {
		want, got := map[string][]string{}, map[string][]string{}
		for command, role := range documentedRoles(t, group == "hq") {
			want[command] = slices.Compact([]string{role, catalog.RoleAdmin})
		}
		for command := range commandMethods {
			for _, role := range catalog.Roles {
				if checkPermission(table, access.Person{Name: role}, command, "", group).Allowed {
					got[command] = append(got[command], role)
				}
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("in %s: -docs/operate/security.md +access.Methods\n%s", group, diff)
		}
	}
	listed := append(slices.Collect(maps.Values(commandMethods)), "SetGroupConfigs") // apply calls it at older agents
	for name, m := range access.Methods {
		needsMore := m.Verb != "" && m.Verb != access.View || m.VerbOf != nil
		if needsMore != slices.Contains(listed, path.Base(name)) {
			t.Errorf("%s needs more than the role viewer: %t. The list of actions says otherwise", name, needsMore)
		}
	}
}
