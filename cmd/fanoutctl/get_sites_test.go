package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

var someGroups = []*adminv1.TreeGroup{
	{Group: "hq", Root: "hq-a", Members: []*adminv1.TreeMember{{Site: "hq-a", State: "synced", Version: "0.7.0"}}},
	{Group: "hq/gd", Parent: "hq", Root: "gd-a", Members: []*adminv1.TreeMember{
		{Site: "gd-a", State: "synced"}, {Site: "gd-b", State: "unreachable"},
	}},
}

// firstColumns returns the first three words of each line.
func firstColumns(table string) string {
	var rows []string
	for line := range strings.Lines(table) {
		rows = append(rows, strings.Join(strings.Fields(line)[:3], " "))
	}
	return strings.Join(rows, "; ")
}

func TestGetSites(t *testing.T) {
	server := onSocket(t, &fake{tree: treeOnce(someGroups...)})
	for _, c := range []struct {
		command, rows string
		code          int
		err           string
	}{
		{"get sites", "NAME GROUP STATE; hq-a hq synced; gd-a hq/gd synced; gd-b hq/gd unreachable", 0, ""},
		{"get site gd-b", "NAME GROUP STATE; gd-b hq/gd unreachable", 0, ""},
		{"get sites gd-x hq-a", "NAME GROUP STATE; hq-a hq synced", exitFailed, `no site "gd-x" is known here`},
		{"get site gd-x", "", exitFailed, `no site "gd-x" is known here`},
		{"get nodes", "", exitUsage, "Run: fanoutctl get sites"},
		{"get plans --wrong", "", exitUsage, "unknown flag: --wrong"},
	} {
		r := runCtl(t, append(strings.Fields(c.command), "--server", server)...)
		if r.code != c.code || firstColumns(r.out) != c.rows || !strings.Contains(r.err, c.err) {
			t.Errorf("%s: %+v", c.command, r)
		}
	}

	if r := runCtl(t, "--server", server, "get", "sites", "-o", "wide"); !strings.Contains(r.out, "0.7.0") {
		t.Errorf("-o wide: %+v", r)
	}
	if r := runCtl(t, "--server", server, "get", "site", "gd-b", "-o", "yaml"); !strings.Contains(r.out, "site: gd-b") {
		t.Errorf("-o yaml: %+v", r)
	}

	var doc struct {
		SchemaVersion int
		Items         []struct {
			Site, Group, State string
			Root               bool
		}
	}
	r := runCtl(t, "--server", server, "get", "sites", "gd-a", "gd-b", "-o", "json")
	if err := json.Unmarshal([]byte(r.out), &doc); err != nil {
		t.Fatalf("%v: %+v", err, r)
	}
	if got, want := fmt.Sprint(doc), "{1 [{gd-a hq/gd synced true} {gd-b hq/gd unreachable false}]}"; got != want {
		t.Errorf("-o json: got %s, want %s", got, want)
	}
}

// regionalAgent refuses the whole tree to a user who has a role for some regions.
func regionalAgent(regions ...string) *fake {
	return &fake{
		tree: func(req *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
			if req.GetGroup() != "hq/gd" {
				return status.Error(codes.PermissionDenied, "bob is not allowed to view")
			}
			return s.Send(&adminv1.TreeResponse{Groups: someGroups[1:]})
		},
		access: func() (*adminv1.AccessResponse, error) {
			binding := &catalogv1.AccessBinding{Role: "operator", Users: []string{"bob"}, Groups: regions}
			return &adminv1.AccessResponse{Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{binding}}}, nil
		},
	}
}

func TestGetSites_Regions(t *testing.T) {
	const want = "NAME GROUP STATE; gd-a hq/gd synced; gd-b hq/gd unreachable"
	if r := runCtl(t, "--server", onSocket(t, regionalAgent("hq/gd/**")), "get", "sites"); firstColumns(r.out) != want {
		t.Errorf("with one region: %+v", r)
	}

	server := onSocket(t, regionalAgent("hq/gd/**", "hq/hn/**"))
	if r := runCtl(t, "--server", server, "get", "sites"); r.code != exitFailed || !strings.Contains(r.err, "hq/gd, hq/hn. Use the flag --group") {
		t.Errorf("with two regions: %+v", r)
	}
	if r := runCtl(t, "--server", server, "get", "sites", "--group", "hq/gd"); firstColumns(r.out) != want {
		t.Errorf("with --group: %+v", r)
	}
}

// TestGetSites_NoLeader: an agent that knows only itself does not claim that another site is unknown.
func TestGetSites_NoLeader(t *testing.T) {
	server := onSocket(t, &fake{tree: func(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
		return s.Send(&adminv1.TreeResponse{Groups: someGroups[:1], NoRoot: "no majority"})
	}})
	r := runCtl(t, "--server", server, "get", "site", "gd-a")
	if r.code != exitFailed || !strings.Contains(r.out, "only what this agent knows") || strings.Contains(r.err, "no site") {
		t.Errorf("%+v", r)
	}
}

// TestGet_IsOneCommand: "access can" takes "get" for a command, although it has subcommands.
func TestGet_IsOneCommand(t *testing.T) {
	a := newApp(nil, nil, nil, func(string) string { return "" })
	for _, want := range []string{"get", "get sites"} {
		if command, _, err := a.splitCommand(a.rootCommand(), []string{want}); command != want {
			t.Errorf("%s: got %q, %v", want, command, err)
		}
	}
}
