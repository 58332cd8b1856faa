package agent

import (
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
)

// These tests give the rules for problems what real agents report. A problem that needs a long story is checked in the
// test of that story. The invented facts of package problemtest only show how the views present a problem.

func TestProblems_OfASite(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		fillRegistryDisk := func(cfg *config.Config, e *env.Env) {
			e.DiskSpace = func(dir string) (free, total int64, ok bool) {
				if dir == cfg.Registry.Data {
					return 300 << 20, 20 << 30, true
				}
				return 50 << 30, 100 << 30, true
			}
		}
		openRegistry := func(cfg *config.Config, _ *env.Env) { cfg.Registry.Listen = "0.0.0.0:5000" } // in memory
		sites := start(t, spec{name: "hq", group: "hq"},
			spec{name: "gd", group: "hq/gd", edit: fillRegistryDisk},
			spec{name: "hn", group: "hq/hn", extra: "subscribe: {repositories: ['Prod/**']}\n"},
			spec{name: "sz", group: "hq/sz", edit: openRegistry})
		hq := sites["hq"]
		hq.requireProblem(cause.RegistryDiskLow, view.SeverityWarning, ":hq/gd:gd", "288 MiB free")
		hq.requireProblem(cause.SettingsFaulty, view.SeverityDecision, ":hq/hn:hn")
		hq.requireProblem(cause.RegistryOpen, view.SeverityDecision, ":hq/sz:sz")
		hq.stop()
		sites["gd"].requireProblem(cause.NoParent, view.SeverityError, ":hq/gd", "not attached")
	})
}

func TestProblems_OfCertificates(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		dir := t.TempDir()
		must(t, identity.InitCA(dir+"/ca", "example.com"))
		time.Sleep(identity.CATTL - 100*oneDay)
		must(t, identity.Issue(dir+"/ca", identity.ID{Group: "hq", Site: "hq"}, identity.IssueOptions{OutDir: dir, TTL: 70 * oneDay}))
		time.Sleep(60 * oneDay)
		const keys = "tls: {cert: %[1]s/tls.crt, key: %[1]s/tls.key, ca: %[1]s/ca.crt, trustDomain: example.com}\n"
		useEverywhere := func(cfg *config.Config, _ *env.Env) {
			cfg.HTTP.TLS.Cert, cfg.HTTP.TLS.Key = cfg.TLS.Cert, cfg.TLS.Key
			cfg.Registry.TLS.Cert, cfg.Registry.TLS.Key = cfg.TLS.Cert, cfg.TLS.Key
		}
		hq := prepareSites(t, spec{name: "hq", group: "hq", extra: fmt.Sprintf(keys, dir), edit: useEverywhere})["hq"]
		hq.start()
		for _, c := range []string{cause.CertificateExpires, cause.HTTPCertificateExpires, cause.RegistryCertificateExpires} {
			hq.requireProblem(c, view.SeverityWarning, ":hq:hq", "expires in")
		}
		hq.requireProblem(cause.AuthorityExpires, view.SeverityAdvice, "authority expires in")
		hq.requireProblem(cause.AccessOpen, view.SeverityDecision)
	})
}

func TestProblems_OfARollout(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		c := startTwoCities(t)
		p := c.hq.promote("prod/web:2", "live", "{name: canary, groups: [hq/sz], gates: {before: [{approval: {}}]}}", lastWave)
		c.hq.requireProblem(cause.RolloutApproval, view.SeverityDecision, p.id)
		c.loseCanary("offline")
		p.steer("approve")
		c.hq.requireProblem(cause.RolloutCanary, view.SeverityDecision, p.id, "hq/sz")
		p.steer("pause")
		c.hq.requireProblem(cause.RolloutPaused, view.SeverityDecision, p.id)
	})
}

func TestProblems_OfHeadquarters(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const limited = "publish: {deletes: propagate, deleteLimit: 1}\n"
		sites := start(t, spec{name: "a", group: "hq", extra: limited}, spec{name: "b", group: "hq", extra: limited})
		a, b := sites["a"], sites["b"]
		for i := range 8 {
			ref := fmt.Sprint("app/web:", i)
			b.waitServes(ref, a.push(ref, image(100+i, 1)))
		}
		a.deleteTag("app/web:0")
		a.deleteTag("app/web:1")
		time.Sleep(10 * time.Minute)
		a.requireProblem(cause.DeletionWaits, view.SeverityDecision, ":app/web:")
		b.stop()
		a.requireProblem(cause.NoLeader, view.SeverityError, ":hq")
	})
}

// The row of a group has what concerns the group, and does not repeat the reason of its site.
func TestTree_OwnReasonOfAGroup(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", own: true})
		hq := sites["hq"]
		hq.freezeGroup("hq/gd", time.Hour)
		sites["gd"].killRegistry()
		hq.waitSiteState("gd", "degraded")
		eventually(t, "the group has both reasons", func() error {
			g := hq.groups()["hq/gd"]
			if g.GetReason() != g.GetOwnReason()+"; gd: "+g.GetMembers()[0].GetReason() {
				return fmt.Errorf("it is %v", g)
			}
			return checkContains(g.GetOwnReason(), "frozen")
		})
	})
}
