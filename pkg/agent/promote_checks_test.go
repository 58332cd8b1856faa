package agent

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestPromote_Checks: a plan may only have checks of the addresses in rollouts.checks. A dry run reports
// others, too.
func TestPromote_Checks(t *testing.T) { inWorld(t, testPromoteChecks) }

func testPromoteChecks(t *testing.T) {
	allowed := serveHTTP(t, http.NotFoundHandler())
	other := serveHTTP(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("it was asked") }))
	g := newGate(t, embeddedRegistry(t))
	g.config = fmt.Sprintf("{type: oci, url: %q}\nrollouts: {checks: [%q]}", g.url, allowed)
	hq := runTree(t, map[string]*gate{"hq": g}, "hq")["hq"]
	hq.waitServes("app/web:1", hq.push("app/web:1"))
	hq.waitRefState("app/web:1", "")
	start := func(url string, dry bool) (*adminv1.StartRolloutResponse, error) {
		return hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{
			Refs: []string{"app/web:1"}, As: "stable", DryRun: dry, PlanName: "p.yaml",
			Plan: fmt.Appendf(nil, "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec:\n  waves:\n"+
				"  - {name: all, groups: [hq], gates: {before: [{check: {url: %q}}]}}\n", url),
		})
	}
	for _, dry := range []bool{true, false} {
		_, err := start(other+"/admin", dry)
		if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), other+"/admin; ") ||
			!strings.Contains(err.Error(), "add "+other+" to rollouts.checks") {
			t.Errorf("dry run %v: %v", dry, err)
		}
	}
	if n := len(hq.Node.Catalog().Rollouts()); n > 0 {
		t.Errorf("%d rollouts have started", n)
	}
	if r, err := start(allowed+"/ok", false); err != nil || r.GetRollout().GetPhase() == catalog.RolloutFailed {
		t.Errorf("an allowed address: %v, %v", r, err)
	}
}
