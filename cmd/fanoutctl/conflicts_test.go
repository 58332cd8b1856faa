package main

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestConflicts(t *testing.T) {
	const digestB = "sha256:bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"
	list := &adminv1.ConflictsResponse{}
	server := onSocket(t, &fake{
		conflicts: func() (*adminv1.ConflictsResponse, error) { return list, nil },
		settle: func(r *adminv1.SettleConflictRequest) (*adminv1.SettleConflictResponse, error) {
			if r.GetKeep() == "" {
				t.Error("an older agent would publish the deleted image again")
			}
			digest := strings.TrimPrefix(r.GetKeep(), keepNone)
			return &adminv1.SettleConflictResponse{Ref: r.GetRef(), Digest: digest, Revision: 9, Settled: 1}, nil
		},
	})
	if r := runCtl(t, "--server", server, "conflicts"); r.code != 0 || r.out != "No conflicts.\n" {
		t.Errorf("%+v", r)
	}
	if r := runCtl(t, "--server", server, "conflicts", "-o", "json"); r.code != 0 || !strings.Contains(r.out, `"conflicts": []`) {
		t.Errorf("%+v", r)
	}
	list.Conflicts = []*adminv1.ConflictInfo{{
		Ref: "team/app:1", Reason: "pushed here and elsewhere at about the same time", NotedAt: timestamppb.New(time.Unix(1_800_000_000, 0)),
		Winner: &adminv1.ConflictSide{Digest: digestA, Site: "hq-a", PublishedBy: "webhook"}, Now: &adminv1.ConflictSide{Digest: digestA}, Loser: &adminv1.ConflictSide{Digest: digestB, Site: "hq-b"},
	}}
	r := runCtl(t, "--server", server, "conflicts")
	for _, want := range []string{"team/app:1", "won, current", digestA, "push at hq-a", "lost", digestB, "push at hq-b", "conflicts settle REF --keep DIGEST"} {
		if !strings.Contains(r.out, want) {
			t.Errorf("%q is not in:\n%s", want, r.out)
		}
	}
	r = runCtl(t, "--server", server, "conflicts", "-o", "json")
	var doc map[string]any
	if err := json.Unmarshal([]byte(r.out), &doc); err != nil {
		t.Fatalf("%v: %+v", err, r)
	}
	if lacking := subset(keys(t, doc, "conflicts"), "ref winner loser now notedAt reason"); lacking != nil || strings.Contains(r.out, "null") {
		t.Errorf("lacking %v: %s", lacking, r.out)
	}
	if r := runCtl(t, "--server", server, "conflicts", "settle", "team/app:1", "--keep", digestB); r.code != 0 || !strings.Contains(r.out, "now has "+digestB+", as revision 9; 1 conflict resolved") {
		t.Errorf("%+v", r)
	}
	if r := runCtl(t, "--server", server, "conflicts", "settle", "team/app:1", "--keep", "none"); r.out != "team/app:1 stays deleted; 1 conflict resolved\n" {
		t.Errorf("%+v", r)
	}
	list.Conflicts[0].Now = &adminv1.ConflictSide{Revision: 9}
	if r := runCtl(t, "--server", server, "conflicts"); !strings.Contains(r.out, "--keep none") {
		t.Errorf("%+v", r)
	}
	if r := runCtl(t, "--server", server, "conflicts", "settle", "team/app:1", "--keep", "sha256:abc"); r.code != 2 || !strings.Contains(r.err, `--keep "sha256:abc" is not a digest`) {
		t.Errorf("exit %d: %s", r.code, r.err)
	}
	if r := runCtl(t, "--server", server, "unpublish", "Bad Ref"); r.code != 2 || !strings.Contains(r.err, "has no tag") || strings.Contains(r.err, ":latest") {
		t.Errorf("exit %d: %s", r.code, r.err)
	}
	if r := runCtl(t, "--server", server, "conflicts", "settle", "team/app:1"); r.code != 2 || !strings.Contains(r.err, "keep") {
		t.Errorf("%+v", r)
	}
}

func TestDeletions(t *testing.T) {
	list := &adminv1.DeletionsResponse{}
	var asked []string
	server := onSocket(t, &fake{
		deletions: func() (*adminv1.DeletionsResponse, error) { return list, nil },
		allow: func(r *adminv1.AllowDeletionsRequest) (*adminv1.AllowDeletionsResponse, error) {
			asked = append(r.GetRefs(), map[bool]string{true: "all"}[r.GetAll()])
			return &adminv1.AllowDeletionsResponse{Settled: 36, Changed: 1}, nil
		},
		restore: func(r *adminv1.RestoreDeletionsRequest) (*adminv1.RestoreDeletionsResponse, error) {
			asked = append(r.GetRefs(), map[bool]string{true: "all"}[r.GetAll()])
			return &adminv1.RestoreDeletionsResponse{Settled: 1}, nil
		},
	})
	if r := runCtl(t, "--server", server, "deletions", "list"); r.code != 0 || r.out != "No deletions need a decision.\n" {
		t.Errorf("%+v", r)
	}
	list.Deletions = []*adminv1.DeletionInfo{
		{Ref: "team/app:1", Digest: digestA, Site: "hq-a", State: "held", NotedAt: timestamppb.New(time.Unix(1_800_000_000, 0))},
		{Ref: "team/app:2", Digest: digestA, Site: "hq-a", State: "restoring"},
	}
	r := runCtl(t, "--server", server, "deletions")
	for _, want := range []string{"team/app:1", "held", "hq-a", digestA, "restoring", "1 deletion held", "deletions allow", "deletions restore"} {
		if !strings.Contains(r.out, want) {
			t.Errorf("%q is not in:\n%s", want, r.out)
		}
	}
	r = runCtl(t, "--server", server, "deletions", "list", "-o", "json")
	var doc map[string]any
	if err := json.Unmarshal([]byte(r.out), &doc); err != nil {
		t.Fatalf("%v: %+v", err, r)
	}
	if lacking := subset(keys(t, doc, "deletions"), "ref digest site state notedAt"); lacking != nil {
		t.Errorf("lacking %v: %s", lacking, r.out)
	}
	for command, want := range map[string]struct{ asked, out string }{
		"allow --all":          {"all", "36 tags deleted at every site; 1 tag changed in the meantime"},
		"restore team/app:1":   {"team/app:1,", "1 tag will be restored"},
		"allow team/a:1 app:2": {"team/a:1,app:2,", "36 tags"},
	} {
		asked = nil
		r := runCtl(t, append([]string{"--server", server, "deletions"}, strings.Fields(command)...)...)
		if got := strings.Join(asked, ","); r.code != 0 || got != want.asked || !strings.Contains(r.out, want.out) {
			t.Errorf("%s: asked for %q: %+v", command, got, r)
		}
	}
	for _, command := range []string{"allow", "restore team/app:1 --all", "allow team/app"} { // there is no default selection
		if r := runCtl(t, append([]string{"--server", server, "deletions"}, strings.Fields(command)...)...); r.code != 2 {
			t.Errorf("%s: %+v", command, r)
		}
	}
}

// TestDeletions_Subscription: an older agent ignores the group, so the request must select nothing else.
func TestDeletions_Subscription(t *testing.T) {
	var asked *adminv1.AllowDeletionsRequest
	answered := ""
	server := onSocket(t, &fake{
		deletions: func() (*adminv1.DeletionsResponse, error) {
			return &adminv1.DeletionsResponse{Subscriptions: []*adminv1.WaitingSubscription{{Group: "hq/gd"}}}, nil
		},
		allow: func(r *adminv1.AllowDeletionsRequest) (*adminv1.AllowDeletionsResponse, error) {
			asked = r
			return &adminv1.AllowDeletionsResponse{Settled: 2, Group: answered}, nil
		},
	})
	if r := runCtl(t, "--server", server, "deletions"); !strings.Contains(r.out, "deletions list --group hq/gd") {
		t.Errorf("%+v", r)
	}
	if r := runCtl(t, "--server", server, "deletions", "allow", "--all", "--group", "hq/gd"); r.code == 0 || asked.GetAll() {
		t.Errorf("an older agent was asked %v: %+v", asked, r)
	}
	answered = "hq/gd"
	if r := runCtl(t, "--server", server, "deletions", "allow", "--group", "hq/gd"); r.out != "2 tags will be removed at hq/gd\n" {
		t.Errorf("%+v", r)
	}
}
