package agent

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/agenttest"
	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/diagnose"
	"github.com/fanout-io/fanout/pkg/config"
)

// TestCloned: while two agents have the name of a city, headquarters names both and counts nothing as delivered there.
func TestCloned(t *testing.T) {
	t.Parallel()
	sites := runTree(t, nil, "hq", "hq/gd", "hq/gd/sz")
	hq, city := sites["hq"], sites["hq/gd/sz"]
	dir, addr := t.TempDir(), agenttest.FreeAddr()
	cfg, err := config.Parse("copy.yaml", fmt.Appendf(nil, `{site: %s, group: hq/gd/sz, dataDir: %q, raft: {listen: %q},
fabric: {listen: %q, parents: [%q]}, http: {listen: %q}, registry: {type: embedded, listen: %q}}`,
		city.Config.Site, dir, agenttest.FreeAddr(), addr, city.Config.Fabric.Parents[0], agenttest.FreeAddr(),
		agenttest.FreeAddr()), func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}
	clone, err := New(cfg, testOptions())
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- clone.Run(t.Context()) }()
	t.Cleanup(func() { <-done })

	ref := at("app/web:1")
	city.shows(ref.String(), hq.push(ref.String()))
	namesBoth := func(text string) bool {
		return strings.Contains(text, addr) && strings.Contains(text, city.Config.Fabric.Advertise)
	}
	where := func() *adminv1.SiteRef {
		rec, _ := hq.Record(ref)
		all := hq.overview.Where(ref, rec).GetSites()
		return all[len(all)-1]
	}
	waitFor(t, "where, why and doctor name both", func() error {
		if s := where(); s.GetState() != "unknown" || !namesBoth(s.GetReason()) {
			return fmt.Errorf("where: %v", s)
		}
		why, err := (&admin.Server{Parts: hq.admin, Local: true}).Why(t.Context(),
			&adminv1.WhyRequest{Ref: ref.String(), Site: city.Config.Site})
		if why.GetState() != "unknown" || why.GetExactCause() != causes.CauseCloned || !namesBoth(why.GetAnswer()) {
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
