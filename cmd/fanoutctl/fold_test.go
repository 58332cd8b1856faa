package main

import (
	"fmt"
	"path"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// country returns an agent that knows headquarters and its provinces, each with ten cities. Each group has one site,
// and three members answer the doctor. If broken is set, the last city has a problem, and so has the last member.
func country(provinces int, broken bool) *fake {
	paths := []string{"hq"}
	for p := range provinces {
		paths = append(paths, fmt.Sprintf("hq/p%02d", p))
		for c := range 10 {
			paths = append(paths, fmt.Sprintf("hq/p%02d/c%02d%d", p, p, c))
		}
	}
	var groups []*adminv1.TreeGroup
	where := &adminv1.WhereResponse{Ref: "team/app:1", Digest: digestA}
	preview := &adminv1.StartRolloutResponse{Rollout: release("pending")}
	for i, group := range paths {
		name, health, state, reason := path.Base(group)+"-a", "synced", "delivered", ""
		if broken && i == len(paths)-1 {
			health, state, reason = "degraded", "failed", "the disk is full"
		}
		groups = append(groups, &adminv1.TreeGroup{Group: group, State: health,
			Members: []*adminv1.TreeMember{{Site: name, State: health, Reason: reason}}})
		where.Sites = append(where.Sites, &adminv1.SiteRef{Site: name, Group: group, State: state, Reason: reason})
		preview.Preflight = append(preview.Preflight,
			&adminv1.PreflightSite{Site: name, Group: group, Wave: "all", State: health, Reason: reason})
	}
	return &fake{
		tree:  treeOnce(groups...),
		start: func(*adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) { return preview, nil },
		where: func(_ *adminv1.WhereRequest, s grpc.ServerStreamingServer[adminv1.WhereResponse]) error {
			return s.Send(where)
		},
		doctor: func(_ *adminv1.DoctorRequest, s grpc.ServerStreamingServer[adminv1.DoctorResponse]) error {
			for _, name := range []string{"hq-a", "hq-b", "hq-c"} {
				checks := []*adminv1.Check{{Name: "quorum", State: "ok"}, {Name: "disk", State: "ok"}}
				if broken && name == "hq-b" {
					checks[1] = &adminv1.Check{Name: "disk", State: "warn", Detail: "1 GiB is free", Mend: "watch it"}
				}
				if broken && name == "hq-c" {
					checks[1] = &adminv1.Check{Name: "disk", State: "fail", Detail: "the disk is full", Mend: "free space"}
				}
				if err := s.Send(&adminv1.DoctorResponse{Site: name, Group: "hq", Checks: checks}); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// TestFold: a terminal shows the problems of 331 groups first and counts the rest. Nothing else is folded.
func TestFold(t *testing.T) {
	large, healthy, small := onSocket(t, country(30, true)), onSocket(t, country(30, false)), onSocket(t, country(1, true))
	show := func(terminal bool, server, command string) string {
		out, errs := newLocked(), newLocked()
		a := newApp(strings.NewReader(""), out, errs, func(string) string { return "" })
		if terminal {
			a.stdoutCaps = screen.Fixed(120, 40, false)
		}
		a.run(t.Context(), append([]string{"--server", server}, strings.Fields(command)...))
		if errs.String() != "" {
			t.Errorf("%s: %s", command, errs)
		}
		return out.String()
	}
	for _, c := range []struct {
		command      string
		inOrder      []string
		hidden, well string
	}{
		{"doctor", []string{"4 checks are ok; --all lists them.", "the disk is full", "free space", "1 GiB is free", "watch it"},
			"quorum", "Checked 3 sites: 6 checks are ok; --all"},
		{"tree", []string{"hq-a", "hq/p29 ", "hq/p29/c299", "the disk is full", "… 9 groups", "… 319 groups",
			"328 hidden groups are healthy; --all lists them.", "331 groups, 331 sites"},
			"c123-a", "330 hidden groups are healthy; --all"},
		{"where team/app:1", []string{"c299-a", "330 more sites are delivered; --all lists them.", "330 of 331 sites"},
			"c123-a", "\n331 sites are delivered; --all"},
		{"promote prod/web:2.0 --dry-run", []string{"c299-a", "the disk is full", "WAVE", "Not ready: 1 site",
			"330 sites are ready; --all lists them."},
			"c123-a", "\n331 sites are ready; --all"},
	} {
		text := show(true, large, c.command)
		t.Logf("%s:\n%s", c.command, text)
		rest, found := text, false
		for _, want := range c.inOrder {
			if _, rest, found = strings.Cut(rest, want); !found {
				t.Fatalf("%s: %q is missing or comes too early", c.command, want)
			}
		}
		if strings.Contains(text, c.hidden) || strings.Count(text, "\n") > 20 {
			t.Errorf("%s is not folded", c.command)
		}
		if text := show(true, healthy, c.command); !strings.Contains(text, c.well) {
			t.Errorf("%s without a problem:\n%s", c.command, text)
		}
		for _, flag := range []string{" --all", " -o json"} {
			if text := show(true, large, c.command+flag); !strings.Contains(text, c.hidden) || strings.Contains(text, "--all") {
				t.Errorf("%s%s is folded:\n%s", c.command, flag, text)
			}
		}
		// The preview lists only the sites that are not ready, unless --all is given.
		complete := !strings.HasPrefix(c.command, "promote")
		if text := show(false, large, c.command); strings.Contains(text, c.hidden) != complete || strings.Contains(text, "--all") {
			t.Errorf("%s in a pipe:\n%s", c.command, text)
		}
		if text := show(true, small, c.command); (text != show(false, small, c.command)) != (c.command == "doctor") {
			t.Errorf("%s of 12 groups:\n%s", c.command, text)
		}
	}
}
