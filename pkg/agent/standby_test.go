package agent

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/names/cause"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// startWithStandby starts headquarters with some voters, a province, a city, and a standby behind 1 Mbit/s and 100 ms. The
// standby has the first name, which would make another member the founder.
func startWithStandby(t *testing.T, count int) (voters []*site, standby, gd, sz *site) {
	specs := []spec{{name: "dr", group: "hq", extra: "registry: {type: none}\n"}, {name: "gd", group: "hq/gd"}, {name: "sz", group: "hq/gd/sz"}}
	for i := range count {
		specs = append(specs, spec{name: fmt.Sprint("hq", i), group: "hq"})
	}
	specs = withKeys(t, specs...)
	sites := start(t, specs[1:]...)
	standby = prepareSites(t, specs[0])["dr"]
	for _, sp := range specs[3:] {
		voters = append(voters, sites[sp.name])
	}
	for _, other := range sites {
		standby.linkTo(other).Shape(1e6/8, 50*time.Millisecond)
	}
	standby.configure(append(slices.Clone(voters), standby), nil)
	standby.settings = strings.Replace(standby.settings, "members:", "standby: true, members:", 1)
	_, err := voters[0].admin.AddMember(t.Context(), &adminv1.AddMemberRequest{Site: "dr", RaftAddress: standby.addr(7400)})
	must(t, err)
	standby.start()
	standby.waitReady()
	voters[0].waitSiteState("dr", "witness")
	return voters, standby, sites["gd"], sites["sz"]
}

func withOneAndThreeVoters(t *testing.T, test func(*testing.T, int)) {
	for _, voters := range []int{1, 3} {
		subtestInWorld(t, fmt.Sprint(voters), func(t *testing.T) { test(t, voters) })
	}
}

func TestStandby_DelaysNothing(t *testing.T) { withOneAndThreeVoters(t, testStandbyDelaysNothing) }

func testStandbyDelaysNothing(t *testing.T, count int) {
	voters, standby, gd, sz := startWithStandby(t, count)
	hq := voters[0]
	standby.host.PowerOff()
	hq.waitSiteState("dr", "unreachable")
	hq.waitForProblem(cause.Unreachable)
	_, live := releaseTwice(hq)
	hq.waitDeliveredEverywhere("prod/web:live", live)
	sz.waitServes("prod/web:live", live)

	standby.destroy()
	standby.host.PowerOn()
	standby.start()
	hq.waitSiteState("dr", "witness")
	time.Sleep(time.Minute)
	if m := hq.member(func(m *adminv1.MemberInfo) bool { return m.GetSite() == "dr" }); m.GetVoter() || m.GetRole() != "standby" {
		t.Errorf("the standby is %v", m)
	}
	if g := hq.groups()["hq"]; g.GetReason() != "" {
		t.Errorf("headquarters warns: %s", g.GetReason())
	}

	for _, voter := range voters {
		gd.linkTo(voter).Cut()
	}
	hq.push("app/web:1", image(100, 1))
	time.Sleep(time.Minute)
	if gd.agent.Node.Roster().Parent != "" {
		t.Error("the standby relays for a province")
	}
}

func TestStandby_BecomesHeadquarters(t *testing.T) {
	withOneAndThreeVoters(t, testStandbyBecomesHeadquarters)
}

func testStandbyBecomesHeadquarters(t *testing.T, count int) {
	voters, standby, gd, sz := startWithStandby(t, count)
	first := pushAndWait(voters[0], "app/web:1", sz)
	time.Sleep(time.Minute)
	requireHeadquarters := func(answers bool) {
		t.Helper()
		state, err := standby.admin.CheckStandby(t.Context(), &adminv1.CheckStandbyRequest{})
		if err != nil || (state.GetHeadquarters() != "") != answers {
			t.Fatal(state, err)
		}
	}
	requireHeadquarters(true)
	standby.kill()
	missed := pushAndWait(voters[0], "app/web:2", sz)
	for _, voter := range voters {
		voter.host.PowerOff()
		voter.kill()
	}
	if count > 1 { // the province has stored the address
		gd.stop()
		gd.start()
	}
	standby.start()

	began := time.Now()
	requireHeadquarters(false)
	becomeHeadquarters(standby)
	pushAndWait(standby, "app/web:fix", sz)
	t.Logf("the fix has reached the city after %s", time.Since(began))
	if time.Since(began) > 2*time.Minute {
		t.Error("that is too late")
	}
	standby.waitServes("app/web:1", first)
	standby.waitServes("app/web:2", missed)

	for _, voter := range voters {
		voter.host.PowerOn()
		voter.start()
	}
	time.Sleep(3 * time.Minute)
	if state := voters[0].agent.Node.Catalog().Recovery(); state.GetPhase() != catalogv1.Recovery_PHASE_REPLACED {
		t.Errorf("the old headquarters: %v", state)
	}
	pushAndWait(standby, "app/web:3", sz)
	standby.waitSiteState("dr", "synced")
}

// becomeHeadquarters makes the calls of "fanoutctl restore --from-standby" that follow its check.
func becomeHeadquarters(s *site) {
	saved, err := s.agent.Node.CatalogToSave()
	must(s.t, err)
	s.stop()
	file, err := os.Create(s.dataPath(backup.StandbyCatalog))
	must(s.t, err)
	_, err = saved.Portable().WriteTo(file)
	must(s.t, errors.Join(err, file.Close()))
	text, err := backup.AsHeadquarters([]byte(s.settings), fmt.Appendf(nil, "registry: {type: embedded, listen: %q}", s.addr(5000)))
	must(s.t, err)
	s.settings = string(text)
	must(s.t, backup.LeaveStandby(parseConfig(s.t, s.settings)))
	s.start()
	eventually(s.t, "the province answers", func() error {
		report, err := s.finishRestore(&treev1.RecoveryOrder{DryRun: true})
		if len(report.GetAnswered()) == 0 {
			return fmt.Errorf("%v, %v", report, err)
		}
		return nil
	})
	_, err = s.finishRestore(&treev1.RecoveryOrder{})
	must(s.t, err)
}

func TestStandby_Link(t *testing.T) { inWorld(t, testStandbyLink) }

func testStandbyLink(t *testing.T) {
	voters, standby, _, _ := startWithStandby(t, 1)
	hq, link := voters[0], standby.linkTo(voters[0])
	time.Sleep(time.Minute)
	before := link.Forward.Bytes() + link.Back.Bytes()
	time.Sleep(10 * time.Minute)
	daily := (link.Forward.Bytes() + link.Back.Bytes() - before) * 6 * 24
	t.Logf("an idle standby costs %.1f MB a day", float64(daily)/1e6)
	if daily > 15e6 {
		t.Error("that is too much")
	}

	// A burst of changes takes much longer than raft allows for one request.
	began := time.Now()
	before = link.Back.Bytes()
	for range 400 {
		file := make([]byte, 48<<10)
		_, _ = rand.Read(file)
		must(t, hq.agent.member.Change(t.Context(), "test", &catalogv1.Change{Kind: &catalogv1.Change_SetPlan{
			SetPlan: &catalogv1.SetPlan{Name: "large", File: file}}}))
	}
	time.Sleep(time.Minute)
	hq.waitSiteState("dr", "degraded", "behind")
	time.Sleep(time.Minute)
	hq.waitSiteState("dr", "witness")
	t.Logf("it has caught up with %.1f MB in %s", float64(link.Back.Bytes()-before)/1e6, time.Since(began))
}

// A standby holds no election, so it names a lost root for up to a minute.
func TestStandby_AnswersWithoutHeadquarters(t *testing.T) {
	inWorld(t, testStandbyAnswersWithoutHeadquarters)
}

func testStandbyAnswersWithoutHeadquarters(t *testing.T) {
	voters, standby, _, _ := startWithStandby(t, 1)
	voters[0].kill()
	time.Sleep(time.Second) // the connection is reset
	_, err := receiveAll[adminv1.TreeResponse](standby.admin.Tree(t.Context(), &adminv1.TreeRequest{}))
	must(t, checkContains(fmt.Sprint(err), "group hq has no root now"))
}
