package agent

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// atRest is what a link at rest may carry in a second, without the headers of TCP and IP. These need about 30 of
// the 58 bytes a second that make 5 MB a day.
const atRest = 25

// TestLinkAtRest: the link of a province with cities below it carries almost nothing, with TLS and signed records.
// The tree still looks current, and the province leaves a root that hangs.
func TestLinkAtRest(t *testing.T) { inWorld(t, testLinkAtRest) }

func testLinkAtRest(t *testing.T) {
	specs := []spec{
		{name: "hq-a", group: "hq"}, {name: "hq-b", group: "hq"}, {name: "hq-c", group: "hq"},
		{name: "gd-a", group: "hq/gd"}, {name: "sz-a", group: "hq/gd/sz"}, {name: "gz-a", group: "hq/gd/gz"},
	}
	sites := start(t, withKeys(t, specs...)...)
	hq, link := sites["hq-a"], sites["hq-a"].world.Link("hq", "hq/gd")
	sites["sz-a"].waitServes("app/web:1", hq.push("app/web:1", image(1<<10, 1)))
	time.Sleep(130 * time.Second) // until unused connections are closed
	rate := measureLinkRate(link, 2*time.Minute)
	if t.Logf("%.1f bytes a second", rate); rate > atRest {
		t.Errorf("want at most %d", atRest)
	}
	for range 3 {
		time.Sleep(5 * time.Second)
		for path, g := range hq.groups() {
			if age := time.Since(g.GetLastContact().AsTime()); g.GetState() != "synced" || age > 2*time.Second {
				t.Errorf("%s is %s, and had contact %s ago: %s", path, g.GetState(), age, g.GetReason())
			}
		}
	}

	root := hq.groups()["hq"].GetRoot()
	hq.world.Link(root, world.Anywhere).Silence()
	hung := time.Now()
	sites["gd-a"].log.reset()
	eventually(t, "the province attaches to the next root", func() error {
		return checkContains(sites["gd-a"].log.String(), `"attached to a parent"`)
	})
	if took := time.Since(hung); took > 20*time.Second {
		t.Errorf("it left the root that hangs after %s", took)
	}
	hq.world.Link(root, world.Anywhere).Heal()
}

// TestDeadLinkAtRest: both ends notice within a minute that a link at rest is dead. What changes without a record,
// such as that the province is cut off, does not wait for the next heartbeat.
func TestDeadLinkAtRest(t *testing.T) { inWorld(t, testDeadLinkAtRest) }

func testDeadLinkAtRest(t *testing.T) {
	sites := start(t,
		spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, gd, sz := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	time.Sleep(time.Minute)
	hq.linkTo(gd).Silence()
	died := time.Now()
	eventually(t, "the province notices it", func() error {
		if gd.groups()["hq/gd"].GetDetachedSince() == nil {
			return errors.New("it is attached")
		}
		return nil
	})
	time.Sleep(2 * time.Second)
	if tree, err := getDocument[view.Tree](sz, "tree"); err != nil || tree.CutOff == nil {
		t.Errorf("the city does not know that it is cut off: %+v, %v", tree, err)
	}
	hq.waitSiteState("gd-a", "unreachable")
	if took := time.Since(died); took > time.Minute {
		t.Errorf("it was noticed after %s", took)
	}
	if contact := hq.groups()["hq/gd"].GetLastContact().AsTime(); contact.After(died) {
		t.Errorf("the last contact is %s after the link died", contact.Sub(died))
	}
}

// TestStoppedLinkIsQuiet: while a budget stops the content of a province and its city, its link is almost at rest.
func TestStoppedLinkIsQuiet(t *testing.T) { inWorld(t, testStoppedLinkIsQuiet) }

func testStoppedLinkIsQuiet(t *testing.T) {
	sites := start(t,
		spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	hq.applyBudget(`{groups: [hq/gd], link: [{rate: 0}]}`, gd)
	for i := range 12 {
		hq.push(fmt.Sprintf("app/web:%d", i), image(1<<10, 1))
	}
	time.Sleep(2 * time.Minute)
	rate := measureLinkRate(hq.linkTo(gd), 5*time.Minute)
	if t.Logf("%.1f bytes a second", rate); rate > 2*atRest {
		t.Errorf("want at most %d", 2*atRest)
	}
	if n := hq.groups()["hq/gd/sz"].GetMembers()[0].GetPending(); n != 12 {
		t.Errorf("%d refs are pending at the city", n)
	}
}

// TestRetriesStayAtTheSite_Long: a site whose registry fails for 500 refs tries each again and again. Its link is almost as
// quiet as one at rest, and why has the exact number of attempts.
func TestRetriesStayAtTheSite_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("thousands of attempts take some seconds")
	}
	inWorld(t, testRetriesStayAtTheSite)
}

func testRetriesStayAtTheSite(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq", fake: true}, spec{name: "gd-a", group: "hq/gd", fake: true})
	hq, gd := sites["hq-a"], sites["gd-a"]
	// If the whole registry were down, the refs would wait together.
	gd.faulty.AddFault(harbortest.Fault{Match: harbortest.On("", "/v2/app/web/manifests/"), Status: 500, Code: "UNKNOWN"})
	img := image(1<<10, 1)
	for i := range 500 {
		hq.push(fmt.Sprintf("app/web:%d", i), img)
	}
	hq.kill()
	hq.start() // its first sweep finds them
	link := hq.linkTo(gd)
	t.Logf("%.0f bytes in the first two minutes", 120*measureLinkRate(link, 2*time.Minute))
	rate := measureLinkRate(link, 11*time.Minute)
	if t.Logf("then %.1f bytes a second", rate); rate > 2*atRest {
		t.Errorf("want at most %d", 2*atRest)
	}
	if m := hq.groups()["hq/gd"].GetMembers()[0]; m.GetState() != "degraded" || m.GetPending() != 500 {
		t.Errorf("headquarters knows %v", m)
	}
	attempts := func(s *site) uint32 {
		why, err := s.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:499", Site: "gd-a"})
		must(t, err)
		return why.GetHops()[len(why.GetHops())-1].GetAttempts()
	}
	if told, exact := attempts(hq), attempts(gd); told != exact || exact < 5 {
		t.Errorf("why says %d attempts at headquarters, and %d at the site", told, exact)
	}
}
