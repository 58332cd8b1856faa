package agent

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/report"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestPreflight_AsksTheSites: a preflight asks every site of a rollout, also in groups further below,
// whether its registry responds and has free space. Earlier reports don't count, since the registry may
// have failed since then.
func TestPreflight_AsksTheSites(t *testing.T) { inWorld(t, testPreflightAsksTheSites) }

func testPreflightAsksTheSites(t *testing.T) {
	szReg := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd/sz": szReg}, "hq", "hq/gd", "hq/gd/sz")
	hq, sz := tree["hq"], tree["hq/gd/sz"]
	hq.push("app/web:1")
	sz.waitRefState("app/web:1", "")
	raw, rec := hq.desired.Record(refOf("app/web:1"))
	eventually(t, "all sites have reported to headquarters", func() error {
		sites := hq.overview.Where(refOf("app/web:1"), raw).GetSites()
		for _, s := range sites {
			if s.GetState() != "delivered" {
				return fmt.Errorf("%s: %s", s.GetGroup(), s.GetState())
			}
		}
		if len(sites) != 3 {
			return fmt.Errorf("it knows of %d sites", len(sites))
		}
		return nil
	})
	look := func() map[string]*adminv1.PreflightSite {
		r := promotion.PlannedRollout(hq.Node.Catalog(), &catalogv1.Rollout{
			Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "one", Groups: []string{"hq", "hq/gd", "hq/gd/sz"}}}},
			Items: []*catalogv1.RolloutItem{{
				Repository: "app/web", Tag: "stable", SourceRepository: "app/web", SourceTag: "1",
				Target: &catalogv1.Descriptor{Digest: rec.GetTarget().GetDigest(),
					MediaType: rec.GetTarget().GetMediaType(), Size: rec.GetTarget().GetSize()},
			}},
		}, "ann")
		out := map[string]*adminv1.PreflightSite{}
		for _, p := range hq.admin.Planner.Preflight(t.Context(), r, "ann") {
			out[p.GetGroup()] = p
		}
		return out
	}
	for group, p := range look() {
		for _, c := range p.GetChecks() {
			if c.GetState() != diagnose.CheckOK {
				t.Errorf("%s: %v", group, c)
			}
		}
		want := []string{"registry", "spool", "registry's disk"}
		if group == "hq/gd/sz" {
			want = want[:2] // it is not embedded
		}
		for _, name := range want {
			if checkNamed(p.GetChecks(), name) == nil {
				t.Errorf("%s does not report its %s: %v", group, name, p.GetChecks())
			}
		}
	}
	szReg.refuseRequests(func(r *http.Request) bool { return r.URL.Path == "/v2/" })
	all := look()
	if c := checkNamed(all["hq/gd/sz"].GetChecks(), "registry"); c.GetState() != diagnose.CheckFail ||
		!strings.Contains(c.GetError(), "403") || c.GetDetail() == "" || c.GetMend() == "" {
		t.Errorf("a registry that refuses: %v", all["hq/gd/sz"].GetChecks())
	}
	if c := checkNamed(all["hq/gd"].GetChecks(), "registry"); c.GetState() != diagnose.CheckOK {
		t.Errorf("its parent: %v", c)
	}
}

// TestReadiness_Room: if the disk has too little free space for the content, the check names a fix. A blob
// may be larger than the spool.
func TestReadiness_Room(t *testing.T) { inWorld(t, testReadinessRoom) }

func testReadinessRoom(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	_, limit := hq.Store.Spool().Usage()
	r := hq.doctor.Readiness(t.Context(), []*adminv1.Need{{Repository: "app/web", Bytes: limit + 2, Largest: limit + 1}})
	if c := checkNamed(r.GetChecks(), "spool"); c.GetState() != diagnose.CheckOK {
		t.Errorf("%v", c)
	}
	r = hq.doctor.Readiness(t.Context(), []*adminv1.Need{
		{Repository: "app/web", Bytes: 1 << 60, Largest: 1 << 20},
		{Repository: "app/api", Bytes: 0, Largest: limit + 1},
	})
	if c := checkNamed(r.GetChecks(), "registry's disk"); c.GetState() != diagnose.CheckFail ||
		!strings.Contains(c.GetDetail(), "1.0 EiB would be added") ||
		!strings.Contains(c.GetMend(), "free space on the disk of") {
		t.Errorf("%v", c)
	}
	if c := checkNamed(r.GetChecks(), "spool"); c.GetState() != diagnose.CheckOK {
		t.Errorf("content that is already there needs no space in the spool: %v", c)
	}
}

// TestReady_CertificateEnded: an agent whose certificate has ended is not ready and reports the reason,
// even if old connections still work.
func TestReady_CertificateEnded(t *testing.T) { inWorld(t, testReadyCertificateEnded) }

func testReadyCertificateEnded(t *testing.T) {
	ca := t.TempDir()
	must(t, identity.InitCA(ca, "example.com"))
	src := agenttest.EndingIdentity(t, ca, "hq", "s0")
	hq := runTree(t, map[string]*gate{"hq": {url: "http://" + freeAddr(t)}}, "hq")["hq"]
	secured := &Agent{health: new(report.Health), Config: hq.Config, Identity: src, Node: hq.Node, member: hq.member, Checks: local.NewChecks()}
	says := func() string { return secured.readinessChecks()["certificate"] }
	if got := says(); time.Now().Before(src.NotAfter()) && got != "ok" {
		t.Errorf("while it is good: %q", got)
	}
	eventually(t, "it has ended", func() error {
		if got := says(); !strings.Contains(got, "this site's certificate ended at ") {
			return errors.New(got)
		}
		return nil
	})
	if _, there := hq.readinessChecks()["certificate"]; there {
		t.Error("without TLS there is a certificate")
	}
}
