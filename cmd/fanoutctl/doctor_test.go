package main

import (
	"strings"
	"testing"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestDoctorExit: failures set the exit code, warnings don't. Both are shown with the fix.
func TestDoctorExit(t *testing.T) {
	for state, code := range map[string]int{"ok": 0, "warn": 0, "fail": 1} {
		server := onSocket(t, &fake{doctor: func(req *adminv1.DoctorRequest, s grpc.ServerStreamingServer[adminv1.DoctorResponse]) error {
			if !req.GetHere() {
				t.Error("here was not asked for")
			}
			c := &adminv1.Check{Name: "quorum", State: state, Detail: "two members"}
			if state != "ok" {
				c.Mend = "add a third member"
			}
			return s.Send(&adminv1.DoctorResponse{Site: "hq-a", Group: "hq", Checks: []*adminv1.Check{c}})
		}})
		r := runCtl(t, "--server", server, "doctor", "--here")
		if r.code != code || !strings.Contains(r.out, "two members") || strings.Contains(r.out, "Fix: add a third member") != (state != "ok") {
			t.Errorf("%s: %+v", state, r)
		}
	}
}

func TestDoctorSite(t *testing.T) {
	server := onSocket(t, &fake{examine: func(req *adminv1.ExamineRequest) *adminv1.ExamineResponse {
		checks := []*adminv1.Check{{Name: "disk", State: "fail", Mend: "free space"}}
		return &adminv1.ExamineResponse{Sites: []*adminv1.DoctorResponse{{Site: req.GetSite(), Checks: checks}}}
	}})
	if r := runCtl(t, "--server", server, "doctor", "sz-a"); r.code != 1 || !strings.Contains(r.out, "Failed at sz-a (disk)") {
		t.Errorf("%+v", r)
	}
	if r := runCtl(t, "--server", server, "doctor", "sz-a", "--here"); r.code != 2 {
		t.Errorf("with --here: %+v", r)
	}
	if r := runCtl(t, "--server", onSocket(t, &fake{}), "doctor", "sz-a"); r.code != 1 || r.out != "" {
		t.Errorf("at an older agent: %+v", r)
	}
}
