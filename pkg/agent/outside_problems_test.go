package agent

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// hasProblems waits until the site's metrics have exactly these problems, given by their labels.
func (s *site) hasProblems(want ...string) {
	s.t.Helper()
	eventually(s.t, fmt.Sprint("the problems are ", want), func() error {
		body, err := s.get("/metrics")
		var got []string
		for line := range strings.Lines(body) {
			if labels, ok := strings.CutPrefix(line, "fanout_problems{"); ok && !strings.Contains(line, `"advice"`) {
				got = append(got, strings.TrimSuffix(labels, "} 1\n"))
			}
		}
		if err == nil && !slices.Equal(got, want) {
			return fmt.Errorf("they are %q", got)
		}
		return err
	})
}

func TestProblems_OneForEachMachine(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"})
		hq := sites["hq"]
		hq.treeSays("sz", "synced")
		hq.hasProblems()
		sites["sz"].doctorSays("quorum", "ok", "one member")
		time.Sleep(10 * time.Minute) // the links come to rest
		for _, name := range []string{"gd", "sz"} {
			sites[name].stop()
			hq.treeSays("sz", "unreachable")
			hq.hasProblems(fmt.Sprintf(`cause="unreachable",group=%q,severity="error",site=%q`, sites[name].group, name))
			hq.doctorSays("below: unreachable", "warn", name+": ")
			sites[name].start()
			hq.hasProblems()
		}
	})
}

// A renewal that fails is a problem at once, although more than a quarter of the lifetime is left.
func TestProblems_RenewalFails(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := startRenewing(t, "hq/hq-a", "hq/sz/sz")
		f.delivers("app/web:1")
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
		city.shows("app/web:1", hq.push("app/web:1", image(1<<10, 1)))
		d.set(func(site, op string) error {
			if site == "c" && strings.HasPrefix(op, "raft.") {
				return syscall.ENOSPC
			}
			return nil
		})
		hq.push("app/web:1", image(2<<10, 1))
		hq.hasProblems(`cause="disk-full",group="hq/c",severity="error",site="c"`)
		why, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:1", Site: "c"})
		if err != nil || why.GetState() != "waiting" || why.GetCause() != "disk-full" {
			t.Errorf("%v: %v", err, why)
		}
		d.set(nil)
		hq.hasProblems()
	})
}
