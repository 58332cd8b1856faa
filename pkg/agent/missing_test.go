package agent

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
)

// TestMissing: a registry creates no repositories on a push. why, tree and doctor name all missing
// repositories at once, with the same words. A delivery uses a new repository without delay.
func TestMissing(t *testing.T) { inWorld(t, testMissing) }

func testMissing(t *testing.T) {
	var mu sync.Mutex
	var made []string
	create := func(repos ...string) { mu.Lock(); defer mu.Unlock(); made = append(made, repos...) }
	g := newGate(t, embeddedRegistry(t))
	g.lost = true
	g.refuseRequests(func(r *http.Request) bool {
		mu.Lock()
		defer mu.Unlock()
		return strings.HasPrefix(r.URL.Path, "/v2/") && len(r.URL.Path) > 4 && !slices.ContainsFunc(made, func(repo string) bool { return strings.HasPrefix(r.URL.Path, "/v2/"+repo+"/") })
	})
	sites := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd")
	hq, gd := sites["hq"], sites["hq/gd"]
	refs := []string{"app/a:1", "app/b:1", "app/c:1"}
	digests := map[string]string{}
	for _, ref := range refs {
		digests[ref] = hq.push(ref)
		gd.waitRefState(ref, "failed")
	}
	says := func(repos string) {
		t.Helper()
		want := "create " + repos + " in " + g.url
		eventually(t, want, func() error {
			gd.missing.Search(t.Context())
			told := map[string]string{"why": hq.why("app/c:1", "s1").GetMend(),
				"tree": hq.overview.Tree("hq/gd").GetGroups()[0].GetMembers()[0].GetTrouble().GetMend()}
			for _, c := range append(gd.doctor.CheckRights(t.Context()), gd.doctor.CheckMissing(t.Context())...) {
				if c.State == diagnose.CheckFail {
					told["doctor"] = c.Fix
				}
			}
			for who, mend := range told {
				if mend != want || len(told) != 3 {
					return fmt.Errorf("%s reports %q", who, mend)
				}
			}
			return nil
		})
	}
	says("repositories app/a, app/b, app/c, fanout/doctor, fanout/marker")
	create("app/a", "fanout/doctor")
	says("repositories app/b, app/c, fanout/marker")
	gd.waitServes("app/a:1", digests["app/a:1"])
	create("app/b", "fanout/marker")
	says("repository app/c")
	create("app/c")
	gd.missing.Search(t.Context())
	for _, ref := range refs {
		gd.waitServes(ref, digests[ref])
	}
	if c := gd.doctor.CheckMissing(t.Context()); len(c) > 0 {
		t.Errorf("no repository is missing, but doctor reports %+v", c)
	}
}
