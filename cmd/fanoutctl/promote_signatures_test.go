package main

import (
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// An image that was promoted before may have been signed since.
func TestPromote_WaitsForLaterSignatures(t *testing.T) {
	for name, tc := range map[string]struct {
		args string
		last *adminv1.SiteRef // the state after some time
		code int
		text string
	}{
		"it arrives":       {"--wait", &adminv1.SiteRef{State: "delivered"}, exitOK, "Waiting for prod/web:2.0 with its signatures at hq-b"},
		"it is slow":       {"--wait --timeout 1m", &adminv1.SiteRef{State: "delivering"}, exitTimeout, "timed out"},
		"it fails":         {"--wait --skip-offline", &adminv1.SiteRef{State: "failed", Attempts: 5}, exitPartial, "signatures: hq-b"},
		"offline":          {"--wait", &adminv1.SiteRef{State: "waiting", Offline: true}, exitPartial, "signatures: hq-b"},
		"offline, skipped": {"--wait --skip-offline", &adminv1.SiteRef{State: "waiting", Offline: true}, exitOK, "(offline): hq-b"},
		"no wait":          {"", &adminv1.SiteRef{State: "delivering"}, exitOK, "Nothing to do"},
		"dry run":          {"--wait --dry-run", &adminv1.SiteRef{State: "delivering"}, exitOK, "Nothing to do"},
	} {
		t.Run(name, func(t *testing.T) {
			agent := &fake{}
			agent.start = func(req *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
				if req.GetPublishReferrers() == strings.Contains(tc.args, "--dry-run") {
					t.Errorf("the request is %v", req)
				}
				return &adminv1.StartRolloutResponse{
					Rollout:  release("succeeded", "succeeded", "succeeded"),
					Existing: true,
					Versions: []*adminv1.VersionChange{{Ref: "prod/web:2.0", To: &adminv1.ImageVersion{Digest: digestA}}},
				}, nil
			}
			var asked atomic.Int32
			agent.where = func(_ *adminv1.WhereRequest, s grpc.ServerStreamingServer[adminv1.WhereResponse]) error {
				site := &adminv1.SiteRef{Site: "hq-b", Group: "hq", State: "delivering", Digest: digestA, Want: digestA}
				if asked.Add(1) > 3 {
					proto.Merge(site, tc.last)
				}
				return s.Send(&adminv1.WhereResponse{Sites: []*adminv1.SiteRef{site}})
			}

			args := []string{"promote", "prod/web:2.0", "--yes"}
			r := runInVirtualTime(t, agent, append(args, strings.Fields(tc.args)...)...)
			if r.code != tc.code || !strings.Contains(r.err, tc.text) {
				t.Errorf("%+v", r)
			}
		})
	}
}

// Only the start looks for signatures, so the preview does not have its warnings.
func TestPromote_WarningOfTheStart(t *testing.T) {
	agent := &fake{start: func(req *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
		resp := &adminv1.StartRolloutResponse{Rollout: release("pending"), Warnings: []string{"of both"}}
		if !req.GetDryRun() {
			resp.Warnings = append(resp.Warnings, "of the start")
		}
		return resp, nil
	}}
	r := runInVirtualTime(t, agent, "promote", "prod/web:2.0", "--yes")
	if all := r.out + r.err; strings.Count(all, "of both") != 1 || strings.Count(all, "of the start") != 1 {
		t.Errorf("%+v", r)
	}
}
