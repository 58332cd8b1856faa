package main

import (
	"os"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestBugReport: only a whole report is saved, and the site can't choose its directory.
func TestBugReport(t *testing.T) {
	server := onSocket(t, &fake{bugReport: func(req *adminv1.BugReportRequest, s grpc.ServerStreamingServer[adminv1.BugReportResponse]) error {
		part := &adminv1.BugReportResponse{Site: "/../" + req.GetSite(), Data: []byte("part ")}
		if err := s.Send(part); err != nil || req.GetSite() == "breaks" {
			return status.Error(codes.FailedPrecondition, "the link broke")
		}
		return s.Send(part)
	}})
	t.Chdir(t.TempDir())
	if r := runCtl(t, "--server", server, "bug-report", "breaks"); r.code != 1 {
		t.Errorf("with a broken link: %+v", r)
	}
	if r := runCtl(t, "--server", server, "bug-report", "sz-a", "--out", "-"); r.code != 0 || r.out != "part part " {
		t.Errorf("to stdout: %+v", r)
	}
	r := runCtl(t, "--server", server, "bug-report", "sz-a")
	saved, _ := os.ReadDir(".")
	if r.code != 0 || len(saved) != 1 || !strings.Contains(r.out, saved[0].Name()) {
		t.Fatalf("saved %v: %+v", saved, r)
	}
	if data, err := os.ReadFile(saved[0].Name()); string(data) != "part part " {
		t.Errorf("the file has %q: %v", data, err)
	}
}
