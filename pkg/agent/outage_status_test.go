package agent

import (
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestOutage_NewLeaders: three machines lose power, with leaders among them. A city at rest needs many seconds to find the
// new leader. Meanwhile it is not blamed, and status does not say that all is well.
func TestOutage_NewLeaders(t *testing.T) {
	for name, off := range map[string][]string{
		"of both":         {"gd-a", "hq-a", "zh-a"},
		"of headquarters": {"gd-b", "hq-a", "zh-a"},
		"of the province": {"gd-a", "hq-c", "zh-a"},
	} {
		t.Run(name, func(t *testing.T) { inWorld(t, func(t *testing.T) { testNewLeaders(t, off) }) })
	}
}

func testNewLeaders(t *testing.T, off []string) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"},
		spec{name: "gd-a", group: "hq/gd"}, spec{name: "gd-b", group: "hq/gd"}, spec{name: "gd-c", group: "hq/gd"},
		spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "zh-a", group: "hq/gd/zh"})
	stepByStep(sites["hq-a"].becomeRoot, sites["gd-a"].becomeRoot)
	for _, name := range off {
		sites[name].host.PowerOff()
		sites[name].kill()
	}
	time.Sleep(6 * time.Second) // until the others have noticed

	var blamed []string
	for range 100 {
		status := sites["hq-b"].status("")
		blamed = nil
		for _, p := range status.Problems {
			blamed = append(blamed, p.Subject.Site)
			if healthy := p.Subject.Site != "" && !slices.Contains(off, p.Subject.Site); healthy {
				t.Fatalf("a healthy site is blamed:\n%s", status.Text(view.Style{}))
			}
		}
		if status.Well() {
			t.Fatal("status says that all is well")
		}
		time.Sleep(time.Second)
	}
	if slices.Sort(blamed); !slices.Equal(blamed, off) {
		t.Errorf("in the end, status blames %q", blamed)
	}

	r, err := sites["hq-b"].admin.Episodes(t.Context(), &adminv1.EpisodesRequest{})
	must(t, err)
	var recorded []string
	for _, e := range r.GetEpisodes() {
		recorded = append(recorded, e.GetSite())
	}
	if slices.Sort(recorded); !slices.Equal(recorded, off) {
		t.Errorf("the history is %v", r.GetEpisodes())
	}
}

// TestOutage_CityHasTheFixOfItsProvince: also an answer that is only about the city names the province.
func TestOutage_CityHasTheFixOfItsProvince(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"},
			spec{name: "sz-a", group: "hq/gd/sz", fake: true})
		hq := sites["hq-a"]
		sites["sz-a"].faulty.Stop()
		hq.push("app/web:1", image(1<<10, 1))
		hq.waitRefStatus("app/web:1", "sz-a", inState("failed"))
		stepByStep(sites["gd-a"].kill)

		const fix = "start the agent of gd-a"
		hq.waitDescription("sz-a", "Fix: "+fix, "because hq/gd is down")
		hq.waitDescription("hq/gd/sz", fix, "because hq/gd is down")
		hq.waitRefStatus("app/web:1", "sz-a", func(s view.Site) error { return checkContains(s.Mend, fix) })
		hq.requireWhy("app/web:1", "sz-a", "start the agents of hq/gd,")
		hq.push("app/web:2", image(1<<10, 1))
		hq.waitRefStatus("app/web:2", "hq-a", inState("delivered"))
		hq.requireWhy("app/web:2", "sz-a", "start the agents of hq/gd,")
		must(t, checkContains(hq.status("hq/gd/sz").Problems[0].Fix, fix))
	})
}

// A machine that loses power closes no connection. A member that has just asked it answers after the election all the same.
func TestOutage_StatusWhileTheLeaderLosesPower(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"})
		leader, member := sites["hq-a"], sites["hq-b"]
		leader.becomeRoot()
		for name := range sites {
			member.waitSiteState(name, "synced")
		}
		leader.host.PowerOff()
		leader.kill()
		began := time.Now()
		if status := member.status(""); status.Well() || time.Since(began) > 10*time.Second {
			t.Errorf("after %v, the problems are %+v", time.Since(began), status.Problems)
		}
	})
}
