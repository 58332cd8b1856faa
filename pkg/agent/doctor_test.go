package agent

import (
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
)

// TestDoctor_NoRegistry: if the registry is down, /readyz, doctor and the preflight of a rollout give the
// same reason, without error texts of Go.
func TestDoctor_NoRegistry(t *testing.T) { inWorld(t, testDoctorNoRegistry) }

func testDoctorNoRegistry(t *testing.T) {
	g := &gate{url: "http://" + freeAddr(t)}
	hq := runTree(t, map[string]*gate{"hq": g}, "hq")["hq"]
	const want = "the registry does not answer"
	eventually(t, "it was noticed", func() error {
		if got := hq.readinessChecks()["registry"]; got != want {
			return errors.New(got)
		}
		return nil
	})
	for _, c := range []diagnose.Check{hq.doctor.CheckRights(t.Context())[0], hq.doctor.CheckRegistryAnswers(t.Context())} {
		if c.Detail != want || c.Fix != "start "+g.url+", or fix the network between it and s0" {
			t.Errorf("%+v", c)
		}
	}
	for name, why := range hq.readinessChecks() {
		if strings.Contains(why, "dial tcp") || strings.Contains(why, "\n") {
			t.Errorf("%s: %s", name, why)
		}
	}
}

// TestRights_NoCatalog: if a registry refuses to list its repositories, doctor asks headquarters to set
// their names. Other sites need no list, and may not set one.
func TestRights_NoCatalog(t *testing.T) { inWorld(t, testRightsNoCatalog) }

func testRightsNoCatalog(t *testing.T) {
	gates := map[string]*gate{"hq": newGate(t, embeddedRegistry(t)), "hq/gd": newGate(t, embeddedRegistry(t))}
	for _, g := range gates {
		g.refuseRequests(func(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, "/v2/_catalog") })
	}
	tree := runTree(t, gates, "hq", "hq/gd")
	listing := func(a *live) (found diagnose.Check) {
		for _, c := range a.doctor.CheckRights(t.Context()) {
			if c.Name == "registry: list repositories" {
				found = c
			}
		}
		return found
	}
	if c := listing(tree["hq"]); c.State != diagnose.CheckFail || !strings.Contains(c.Fix, "registry.repositories") {
		t.Errorf("headquarters: %+v", c)
	}
	if c := listing(tree["hq/gd"]); c.State != diagnose.CheckOK {
		t.Errorf("below: %+v", c)
	}
}
