package agent

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestProblems_OneForEachMachine(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"})
		hq := sites["hq"]
		hq.waitSiteState("sz", "synced")
		hq.waitProblemMetrics()
		sites["sz"].waitDoctorCheck("quorum", "ok", "one member")
		time.Sleep(10 * time.Minute) // the links come to rest
		for _, name := range []string{"gd", "sz"} {
			sites[name].stop()
			hq.waitSiteState("sz", "unreachable")
			hq.waitProblemMetrics(fmt.Sprintf(`cause="unreachable",group=%q,severity="error",site=%q`, sites[name].group, name))
			hq.waitDoctorCheck("below: unreachable", "warn", name+": ")
			sites[name].start()
			hq.waitProblemMetrics()
		}
	})
}

// A renewal that fails is a problem at once, although more than a quarter of the lifetime is left.
func TestProblems_RenewalFails(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := startRenewing(t, "hq/hq-a", "hq/sz/sz")
		f.pushAndWait("app/web:1")
		f.sites["hq-a"].stop()
		time.Sleep(44 * time.Minute)
		if metrics, err := f.sites["sz"].get("/metrics"); !strings.Contains(metrics, `cause="certificate-expires"`) {
			t.Errorf("the metrics have no such problem; error: %v", err)
		}
	})
}

// The site has the tag's image, but can't store the record of its next change.
func TestProblems_WhyNamesTheDisk(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		var d disk
		hq, city := d.startPair(t)
		city.waitServes("app/web:1", hq.push("app/web:1", image(1<<10, 1)))
		d.set(func(site, op string) error {
			if site == "c" && strings.HasPrefix(op, "raft.") {
				return syscall.ENOSPC
			}
			return nil
		})
		hq.push("app/web:1", image(2<<10, 1))
		hq.waitProblemMetrics(`cause="disk-full",group="hq/c",severity="error",site="c"`)
		why, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:1", Site: "c"})
		if err != nil || why.GetState() != "waiting" || why.GetCause() != "disk-full" {
			t.Errorf("%v: %v", err, why)
		}
		d.set(nil)
		hq.waitProblemMetrics()
	})
}

// Doctor and the list agree about a disk, and the problem has a start.
func TestProblems_DiskIsFull(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		hq, gd := sites["hq"], sites["gd"]
		hq.waitSiteState("gd", "synced")
		time.Sleep(10 * time.Minute) // the link comes to rest
		filled, free := time.Now(), gd.host.FillDisk(func(string) bool { return false })
		gd.waitDoctorCheck("disk", "fail", "0 B left", "causes.md#disk-low")
		hq.waitProblemMetrics(`cause="disk-low",group="hq/gd",severity="error",site="gd"`)
		time.Sleep(time.Hour)
		hq.waitDoctorCheck("below: disk-low", "warn", "gd: its disk has only 0 B free")
		if since := hq.agent.overview.Problems()[0].Since; since == nil || since.Sub(filled).Abs() > time.Minute {
			t.Errorf("the disk was filled at %s, and the problem began at %v", filled, since)
		}
		free()
		gd.waitDoctorCheck("disk", "ok")
		hq.waitProblemMetrics()
	})
}

// The certificate of headquarters ends, so its province can't connect. Why names that certificate, and not the network.
func TestProblems_WhyNamesTheCertificate(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		dir := t.TempDir()
		must(t, identity.InitCA(dir+"/ca", "example.com"))
		secured := func(name, group string, life time.Duration) spec {
			out := dir + "/" + name
			must(t, identity.Issue(dir+"/ca", identity.ID{Group: group, Site: name}, identity.IssueOptions{OutDir: out, TTL: life}))
			const keys = "tls: {cert: %[1]s/tls.crt, key: %[1]s/tls.key, ca: %[1]s/ca.crt, trustDomain: example.com}\n"
			return spec{name: name, group: group, supervised: true, extra: fmt.Sprintf(keys, out)}
		}
		sites := start(t, secured("hq", "hq", 10*time.Minute), secured("gd", "hq/gd", oneDay))
		hq := sites["hq"]
		hq.waitSiteState("gd", "synced")
		time.Sleep(20 * time.Minute)
		sites["gd"].stop()
		sites["gd"].start()
		hq.push("app/web:1", image(1<<10, 1))
		hq.waitDoctorCheck("certificate", "fail", "tls.crt expired at", "causes.md#certificate-expires")
		eventually(t, "why names the certificate", func() error {
			why, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:1", Site: "gd"})
			if err != nil || why.GetExactCause() != "certificate-expires" {
				return fmt.Errorf("it says %v, %v", why, err)
			}
			return checkContains(why.GetAnswer(), "At hq, its certificate has expired")
		})
	})
}

// Each cause for which a registry refuses refs is a problem, with a start of its own.
func TestProblems_SeveralCausesAtASite(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true})
		hq, gd := sites["hq"], sites["gd"]
		refuse := func(repo string, status int, code string) {
			gd.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
				return r.Method == http.MethodPost && strings.Contains(r.URL.Path, repo)
			}, Status: status, Code: code})
			hq.push(repo+":1", image(1<<10, 1))
			hq.waitRefStatus(repo+":1", "gd", inState("failed"))
			time.Sleep(10 * time.Minute)
		}
		refuse("zzz/app", http.StatusForbidden, "DENIED")
		refuse("aaa/app", http.StatusNotFound, "NAME_UNKNOWN")
		got := hq.status("").Problems
		if len(got) != 2 || got[0].Cause != "repository-missing" || got[1].Cause != "rights" || got[1].Fix == "" {
			t.Fatalf("the problems are %+v", got)
		}
		if apart := got[0].Since.Sub(*got[1].Since); apart.Round(time.Minute) != 10*time.Minute {
			t.Errorf("their starts are %v apart", apart)
		}
		hq.waitDescription("gd", got[0].Fix, got[1].Fix)
	})
}

// A rollout releases nothing to a frozen city. Its operator can end the freeze, but can't see the rollout.
func TestWhy_FrozenBeforeItsWave(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"})
		hq, gd := sites["hq"], sites["gd"]
		hq.setStagedPolicy()
		hq.waitSiteState("sz", "synced")
		gd.freezeGroup("hq/gd/sz", time.Hour)
		hq.push("prod/web:2", image(1<<10, 1))
		hq.promote("prod/web:2", "live", "{name: first, groups: [hq, hq/gd], soak: 10m}", "{name: last, groups: ['**']}")
		hq.waitRefStatus("prod/web:live", "sz", inState("held"))
		for _, asked := range []*site{hq, gd} {
			asked.requireWhy("prod/web:live", "sz", "wave", "frozen in hq/gd/sz", "fanoutctl thaw hq/gd/sz")
		}
		gd.requireWhy("prod/web:live", "sz", "ask a release manager")
	})
}

// A rollback misses three sites in shadow mode. Only the one at which fanout has taken over the repository is a problem.
func TestProblems_RollbackAfterCutover(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		shadow := func(name string) spec {
			return spec{name: name, group: "hq/" + name, own: true, extra: "mode: shadow\n"}
		}
		sites := start(t, spec{name: "hq", group: "hq"}, shadow("gd"), shadow("hn"), shadow("sz"))
		hq, gd := sites["hq"], sites["gd"]
		for _, req := range []*adminv1.TakeOverRequest{
			{Rule: "to-gd", Sites: []string{"gd"}, Repositories: []string{"app/**", "prod/**"}},
			{Rule: "to-hn", Sites: []string{"hn"}, Repositories: []string{"app/**"}},
		} {
			eventually(t, "fanout takes over "+req.Rule, func() error {
				_, err := hq.admin.TakeOver(t.Context(), req)
				return err
			})
		}
		gd.waitServes(liveRef, hq.push(liveRef, image(1<<10, 1)))
		gd.waitServes("prod/web:2", hq.push("prod/web:2", image(1<<10, 2)))
		p := hq.promote("prod/web:2", "live", lastWave)
		p.waitPhase("succeeded", 1)
		for _, name := range []string{"gd", "hn", "sz"} {
			sites[name].stop()
			hq.waitSiteState(name, "unreachable")
		}
		p.steer("rollback")
		p.waitPhase("rolled-back", 1)
		if got := hq.waitForProblem("rollback-incomplete").Affected; !slices.Equal(got, []string{"hq/gd"}) {
			t.Errorf("the problem names %q", got)
		}
	})
}
