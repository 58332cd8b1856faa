package agent

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
)

// TestCloned: while two agents have the name of a city, headquarters names both and counts nothing as delivered there.
func TestCloned(t *testing.T) { inWorld(t, testCloned) }

func testCloned(t *testing.T) {
	sites := runTree(t, nil, "hq", "hq/gd", "hq/gd/sz")
	hq, city := sites["hq"], sites["hq/gd/sz"]
	clone := prepareAtHome(t, spec{name: city.Config.Site, group: "hq/gd/sz", parents: city.Config.Fabric.Parents})
	clone.start()
	addr := clone.addr(7401)

	ref := refOf("app/web:1")
	city.waitServes(ref.String(), hq.push(ref.String()))
	namesBoth := func(text string) bool {
		return strings.Contains(text, addr) && strings.Contains(text, city.Config.Fabric.Advertise)
	}
	where := func() *adminv1.SiteRef {
		rec, _ := hq.desired.Record(ref)
		all := hq.overview.Where(ref, rec).GetSites()
		return all[len(all)-1]
	}
	eventually(t, "where, why and doctor name both", func() error {
		if s := where(); s.GetState() != "unknown" || !namesBoth(s.GetReason()) {
			return fmt.Errorf("where: %v", s)
		}
		why, err := hq.admin.Why(t.Context(),
			&adminv1.WhyRequest{Ref: ref.String(), Site: city.Config.Site})
		if why.GetState() != "unknown" || why.GetExactCause() != cause.Cloned || !namesBoth(why.GetAnswer()) {
			return fmt.Errorf("why: %v, %v", why, err)
		}
		for _, a := range []*live{hq, city} {
			if !slices.ContainsFunc(a.doctor.Examine(t.Context()), func(c diagnose.Check) bool {
				return c.State == diagnose.CheckFail && namesBoth(c.Detail)
			}) {
				return fmt.Errorf("doctor at %s names no clone", a.Config.Site)
			}
		}
		return nil
	})
}
