package main

import (
	"strings"
	"testing"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestCompletion(t *testing.T) {
	server := onSocket(t, &fake{
		tree: treeOnce(&adminv1.TreeGroup{Group: "hq", Members: []*adminv1.TreeMember{{Site: "hq-a"}}}, &adminv1.TreeGroup{Group: "hq/guangdong"}),
		images: func(_ *adminv1.ImagesRequest, s grpc.ServerStreamingServer[adminv1.ImagesResponse]) error {
			for _, ref := range []string{"base/os:1", "team/app:1", "team/app:2", "team/web:1"} {
				if err := s.Send(&adminv1.ImagesResponse{Ref: ref}); err != nil {
					return err
				}
			}
			return nil
		},
	})
	tests := []struct {
		args []string
		want string
	}{
		{[]string{"where", "team/a"}, "team/app:1 team/app:2"},
		{[]string{"where", "team/app:1", ""}, ""},
		{[]string{"publish", "team/app:1", "base"}, "base/os:1"},
		{[]string{"images", "team"}, "team/app team/web"},
		{[]string{"tree", "hq/"}, "hq/guangdong"},
		{[]string{"get", "sites", ""}, "hq-a"},
		{[]string{"get", "sites", "hq-a", "--group", "hq/"}, "hq/guangdong"},
		{[]string{"describe", "s"}, "site"},
		{[]string{"describe", "site", "hq"}, "hq-a"},
		{[]string{"describe", "group", "hq"}, "hq hq/guangdong"},
		{[]string{"describe", "ref", "base"}, "base/os:1"},
		{[]string{"describe", "site", "hq-a", ""}, ""},
		{[]string{"tree", "-o", ""}, "table json yaml"},
	}
	for _, tc := range tests {
		r := runCtl(t, append([]string{"__complete", "--server", server}, tc.args...)...)
		words, _, _ := strings.Cut(r.out, ":4") // no file names
		if got := strings.Join(strings.Fields(words), " "); r.code != 0 || got != tc.want {
			t.Errorf("%v: %q; want %q (%+v)", tc.args, got, tc.want, r)
		}
	}
	if r := runCtl(t, "__complete", "--server", server, "token", "create", "--group", "hq/"); !strings.HasPrefix(r.out, "hq/guangdong\n") {
		t.Errorf("the group of a token: %+v", r)
	}
	for _, line := range []string{"init --dir", "init --registry-ca-file", "tree --tls-cert", "ca issue --ca-dir", "promote --plan", "access apply -f"} {
		if r := runCtl(t, append(append([]string{"__complete"}, strings.Fields(line)...), "")...); r.code != 0 || !strings.HasPrefix(r.out, ":0\n") {
			t.Errorf("%s does not complete file names: %+v", line, r)
		}
	}
	if r := runCtl(t, "__complete", "--server", closedPort(t), "where", ""); r.code != 0 || strings.Contains(r.err, "Error") {
		t.Errorf("without an agent: %+v", r)
	}
	for _, shell := range []string{"bash", "zsh", "fish", "powershell"} {
		if r := runCtl(t, "completion", shell); r.code != 0 || !strings.Contains(r.out, "fanoutctl") {
			t.Errorf("%s: %d", shell, r.code)
		}
	}
}
