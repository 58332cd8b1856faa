package agent

import (
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestRollback_CommonImage: when one of two products goes back, the other one keeps the image that both have, at every site. It
// does not count as rolled back.
func TestRollback_CommonImage(t *testing.T) { inWorld(t, testRollbackCommonImage) }

func testRollbackCommonImage(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{tree["hq"], tree["hq"].admin}
	hq.setStagedPolicy("prod/**")
	for _, ref := range []string{"prod/cache:1", "prod/web:1", "prod/pay:1"} {
		hq.push(ref)
		tree["hq/gd"].waitRefState(ref, "held")
	}
	var ids []string
	for _, refs := range [][]string{{"prod/web:1", "prod/cache:1"}, {"prod/pay:1", "prod/cache:1"}} {
		r, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: refs})
		must(t, err)
		ids = append(ids, r.GetRollout().GetId())
		hq.waitPhase(r.GetRollout().GetId(), catalog.RolloutSucceeded)
	}
	shop, bank := ids[0], ids[1]
	if got := hq.Node.Catalog().Shared(hq.Node.Catalog().Rollout(shop)); len(got) != 1 || got["prod/cache:1"] != bank {
		t.Errorf("before the rollback: %v", got)
	}
	hq.steer(shop, catalog.SteerRollback)
	hq.waitPhase(shop, catalog.RolloutRolledBack)
	tree["hq/gd"].waitRefState("prod/web:1", "held")
	snap := hq.Node.Catalog()
	rec, _ := snap.Get(catalog.Ref{Repository: "prod/cache", Tag: "1"})
	digest := catalog.ShownBy(rec, "hq/gd")
	tree["hq/gd"].waitServes("prod/cache:1", digest)
	if r := snap.RolledBack(digest); r != nil || digest == "" {
		t.Errorf("the common image counts as rolled back: %v", r)
	}
}

// TestRollback_OtherProduct: a release file whose images are all in place is only a record. When the product that brought them goes
// back, they stay, too.
func TestRollback_OtherProduct(t *testing.T) { inWorld(t, testRollbackOtherProduct) }

func testRollbackOtherProduct(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq := releasing{tree["hq"], tree["hq"].admin}
	hq.setStagedPolicy("prod/**")
	digest := hq.push("prod/ingress:1")
	hq.push("prod/mall:1")
	tree["hq/gd"].waitRefState("prod/ingress:1", "held")
	tree["hq/gd"].waitRefState("prod/mall:1", "held")
	start := func(name string, refs ...string) string {
		t.Helper()
		r, err := hq.s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: refs,
			Release: &catalogv1.ReleaseFile{Name: name, Version: "1", Sha256: strings.Repeat("0", 64)}})
		must(t, err)
		hq.waitPhase(r.GetRollout().GetId(), catalog.RolloutSucceeded)
		return r.GetRollout().GetId()
	}
	mall := start("mall", "prod/mall:1", "prod/ingress:1")
	start("platform", "prod/ingress:1")
	hq.steer(mall, catalog.SteerRollback)
	hq.waitPhase(mall, catalog.RolloutRolledBack)
	tree["hq/gd"].waitRefState("prod/mall:1", "held")
	tree["hq/gd"].waitServes("prod/ingress:1", digest)
}
