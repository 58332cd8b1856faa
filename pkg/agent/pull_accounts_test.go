package agent

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestPullAccounts: one secret works in every city of its region, also while the link is down, and nothing else does.
func TestPullAccounts(t *testing.T) { inWorld(t, testPullAccounts) }

func testPullAccounts(t *testing.T) {
	sites := prepareSites(t,
		spec{name: "hq-a", group: "hq", fake: true, harbor: true},
		spec{name: "gd-a", group: "hq/gd"},
		spec{name: "sz-a", group: "hq/gd/sz", supervised: true},
		spec{name: "hn-a", group: "hq/hn", keys: `, names: [{match: "**", as: "mirror/**"}]`})
	hq, gd, city, hn := sites["hq-a"], sites["gd-a"], sites["sz-a"], sites["hn-a"]
	setPublic := func(project string, public bool) {
		hq.faulty.SetProject(project, harbortest.Project{Metadata: map[string]string{"public": fmt.Sprint(public)}})
	}
	publish := func(ref string) {
		t.Helper()
		hq.push(ref, image(1<<10, 1))
		stream, err := hq.admin.Publish(t.Context(), &adminv1.PublishRequest{Ref: ref})
		must(t, err)
		_, err = stream.Recv()
		must(t, err)
	}
	setPublic("payroll", false)
	setPublic("shop", true)
	for _, s := range []*site{hq, gd, hn} {
		s.start()
	}
	hq.waitReady()
	publish("payroll/app:1")
	publish("shop/web:1")
	gd.waitPullStatus("payroll/app:1", "", http.StatusOK)
	time.Sleep(time.Minute)

	must(t, checkContains(hq.applyPull("{private: login}"), "no pull account is valid at these sites", "gd-a, hn-a"))
	if got := pull.For(hq.agent.Node.Catalog(), "hq/gd").PublicProjects; !slices.Contains(got, "shop") {
		t.Errorf("the setting comes without the public projects: %v", got)
	}
	ours, theirs := hq.createPullAccount("south", "hq/gd/**"), hq.createPullAccount("island", "hq/hn")
	city.start() // it joins after the setting
	city.waitPrivateDelivery("payroll/app:1", "south:secret")
	hn.waitPrivateDelivery("mirror/payroll/app:1", "island:secret")
	hn.waitPullStatus("mirror/shop/web:1", "", http.StatusOK)
	city.waitPullStatus("shop/web:1", "south:wrong", http.StatusOK)
	city.waitPullStatus("payroll/app:1", "island:secret", http.StatusUnauthorized)
	hq.waitSitesBehind()
	if !city.hasOnDisk(ours) || city.hasOnDisk(theirs) || gd.hasOnDisk(theirs) {
		t.Error("the hashes are not exactly at the sites where they are valid")
	}
	table, err := hq.admin.Access(t.Context(), &adminv1.AccessRequest{})
	if must(t, err); len(table.GetAccess().GetPullHashes()) > 0 || strings.Contains(hq.log.String(), string(ours)) {
		t.Error("a viewer or the log gets a hash")
	}

	// Headquarters asks Harbor every five minutes, but these do not wait for that.
	setPublic("shop", false)
	publish("shop/web:2")
	city.waitPrivateDelivery("shop/web:2", "south:secret")
	setPublic("prod", true)
	publish("prod/app:1")
	city.waitPullStatus("prod/app:1", "", http.StatusOK)
	setPublic("prod", false)
	_, err = hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"payroll/app:1"}, To: "prod/app", As: "2"})
	must(t, err)
	city.waitPrivateDelivery("prod/app:2", "south:secret")
	setPublic("base", true)
	publish("base/os:1")
	city.waitPullStatus("base/os:1", "", http.StatusOK)

	city.linkTo(gd).Cut()
	city.linkTo(hq).Cut()
	_, err = hq.admin.ChangePullAccount(t.Context(), &adminv1.ChangePullAccountRequest{Verb: pull.Revoke, Name: "south"})
	must(t, err)
	gd.waitPullStatus("payroll/app:1", "south:secret", http.StatusUnauthorized)
	hq.waitSitesBehind("sz-a")
	city.stop()
	for _, database := range []string{"raft", "store"} {
		must(t, os.RemoveAll(filepath.Join(city.dir, "data", database)))
	}
	city.start()
	time.Sleep(time.Minute)
	city.waitPrivateDelivery("payroll/app:1", "south:secret")
	city.waitPullStatus("base/os:1", "", http.StatusOK)

	city.linkTo(gd).Heal()
	city.waitPullStatus("payroll/app:1", "south:secret", http.StatusUnauthorized)
	hq.waitSitesBehind()

	must(t, checkContains(hq.applyPull("{login: ['base/**']}"), "private projects no longer need a login"))
	city.waitPullStatus("payroll/app:1", "", http.StatusOK)
	city.waitPullStatus("base/os:1", "", http.StatusUnauthorized)
}

// TestPullAccounts_HarborIsDown: apply does not close the public projects just because it does not know them.
func TestPullAccounts_HarborIsDown(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := prepareSites(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true})["hq-a"]
		repair := hq.faulty.AddFault(harbortest.Fault{Status: http.StatusBadGateway})
		hq.start()
		time.Sleep(time.Minute)
		doc := &catalogv1.GroupConfig{Name: "logins", Groups: []string{"**"}, Pull: &catalogv1.PullRules{Private: pull.PrivateLogin}}
		_, err := hq.admin.ApplySettings(t.Context(), &adminv1.ApplySettingsRequest{Groups: []*catalogv1.GroupConfig{doc}})
		must(t, checkContains(fmt.Sprint(err), "has not listed its projects"))
		repair()
		time.Sleep(2 * time.Minute)
		hq.applyPull("{private: login}")
	})
}
