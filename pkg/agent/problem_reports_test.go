package agent

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

// waitForProblemIDs waits until the site lists exactly these problems.
func (s *site) waitForProblemIDs(want ...string) {
	s.t.Helper()
	eventually(s.t, fmt.Sprint("the problems are ", want), func() error {
		var got []string
		for _, p := range s.status("").Problems {
			got = append(got, p.ID)
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("they are %q", got)
		}
		return nil
	})
}

// A province that is down is one problem, which includes its cities. A city that was down before keeps its own.
func TestProblems_ProvinceHidesItsCities(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "gd-b", group: "hq/gd"},
			spec{name: "gz", group: "hq/gd/gz"}, spec{name: "sz", group: "hq/gd/sz"})
		hq := sites["hq"]
		hq.waitSiteState("gz", "synced")
		hq.waitSiteState("sz", "synced")
		sites["gz"].kill()
		time.Sleep(10 * time.Minute)
		sites["gd-a"].kill()
		sites["gd-b"].kill()
		hq.waitForProblemIDs("unreachable:hq/gd", "unreachable:hq/gd/gz:gz")
		if got := hq.waitForProblem(cause.Unreachable).Affected; !slices.Equal(got, []string{"hq/gd/sz"}) {
			t.Errorf("the problem of the province names %q", got)
		}
	})
}

// A new leader blames a site only when that has had the time to report.
func TestProblems_NewLeaderAwaitsReports(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		hq := sites["hq"]
		hq.waitSiteState("gd", "synced")
		time.Sleep(time.Minute) // headquarters stores the sites of the group
		hq.stop()
		sites["gd"].stop()
		hq.start()
		hq.waitForProblemIDs("not-heard-of:hq")
		hq.waitForProblemIDs("unreachable:hq/gd:gd")
	})
}

func TestProblems_QuotaIsUsedUp(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true})
		sites["gd"].faulty.AddFault(harbortest.Fault{
			Match: harbortest.On(http.MethodPut, "/manifests/1"), Status: http.StatusForbidden, Code: "DENIED",
			Message: "adding 3.0 MiB of storage resource, which when updated to current usage of 0 B will exceed " +
				"the configured upper limit of 1.0 MiB.",
		})
		sites["hq"].push("app/web:1", image(1<<10, 1))
		sites["hq"].requireProblem(cause.Quota, view.SeverityError, ":hq/gd:gd", "project app")
	})
}

// A site returns after an outage, and is slow to store the record that it has missed.
func TestProblems_SiteStaysBehind(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		var d disk
		hq, city := d.startPair(t)
		hq.waitSiteState("c", "synced")
		hq.linkTo(city).Cut()
		hq.push("app/web:1", image(1<<10, 1))
		time.Sleep(5 * time.Minute)
		resume := make(chan struct{})
		defer close(resume)
		d.set(func(site, op string) error {
			if site == "c" && strings.HasPrefix(op, "raft.") {
				<-resume
			}
			return nil
		})
		hq.linkTo(city).Heal()
		hq.waitForProblemIDs("behind:hq/c:c")
	})
}
