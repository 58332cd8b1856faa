package integration

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/types"
)

// TestHarborPullRules: rollouts into projects that refuse some pulls. It needs the Harbors of TestHarbor. It replaces the
// default scanner of Harbor B for a moment, and runs B's garbage collection.
func TestHarborPullRules(t *testing.T) {
	for _, c := range []harborCase{{"scan", harborScanRequired}, {"signature", harborSignatureRequired}} {
		t.Run(c.name, func(t *testing.T) { c.run(t, harborPair(t, "sweep: {interval: 2s}\n", "holds: {staged: private}\n")) })
	}
}

// scanner is a scanner adapter for Harbor that finds no vulnerabilities.
type scanner struct {
	busy  atomic.Bool // no scan ends while it is set
	scans atomic.Int32
}

func (s *scanner) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	const report, about = "application/vnd.security.vulnerability.report; version=1.1", `{"name": "test", "vendor": "test", "version": "1"}`
	switch {
	case strings.HasSuffix(r.URL.Path, "/metadata"):
		fmt.Fprintf(w, `{"scanner": %s, "capabilities": [{"consumes_mime_types": [%q, %q], "produces_mime_types": [%q]}]}`,
			about, types.DockerManifestSchema2, types.OCIManifestSchema1, report)
	case r.Method == http.MethodPost:
		w.WriteHeader(http.StatusAccepted)
		fmt.Fprintf(w, `{"id": "%d"}`, s.scans.Add(1))
	case s.busy.Load():
		w.Header().Set("Refresh-After", "1")
		w.WriteHeader(http.StatusFound)
	default:
		fmt.Fprintf(w, `{"scanner": %s, "severity": "None", "vulnerabilities": []}`, about)
	}
}

// addScanner registers a scanner as the default one, until the end of the test.
func (h *realHarbor) addScanner() *scanner {
	h.t.Helper()
	s := new(scanner)
	srv := httptest.NewServer(s)
	h.t.Cleanup(srv.Close)
	var before []struct {
		UUID    string
		Default bool `json:"is_default"`
	}
	h.api("GET", "/scanners", nil, &before)
	id := path.Base(h.api("POST", "/scanners", map[string]any{"name": uniqueName("scanner"), "url": srv.URL}, nil).Get("Location"))
	use := func(id string) { h.api("PATCH", "/scanners/"+id, map[string]any{"is_default": true}, nil) }
	use(id)
	h.t.Cleanup(func() {
		for _, s := range before {
			if s.Default {
				use(s.UUID)
			}
		}
		h.tidy("DELETE", "/scanners/"+id)
	})
	return s
}

// harborScanRequired: nothing scans at B unless the agent asks for it. A rollout waits for that scan.
func harborScanRequired(t *testing.T, p *pair) {
	scanner, live := p.b.addScanner(), p.repo("web:live")
	p.b.createProjectWith(p.project, map[string]string{"prevent_vul": "true", "severity": "high"})
	was := p.a.push(live, image(t, 1<<14, 1))
	p.hq.waitDeliveredEverywhere(live, was)
	if n := p.b.pullCount(p.project, "web"); n > 0 {
		t.Errorf("the agent's checks count as %d pulls", n)
	}
	saw := p.b.keepPulling(live)
	prom := p.stageAll(t)
	scanner.busy.Store(true)
	is := p.a.push(live, image(t, 1<<14, 1))
	p.hq.waitStaged(live, "gd-a")
	prom.begin(planOf(`{name: all, groups: ["**"]}`), "", live)
	prom.waitGroupPhase("hq/gd", "running", "forbids pulling", `"Running" status of vulnerability scanning`)
	p.b.waitServes(live, was)
	scanner.busy.Store(false)
	prom.waitPhase("succeeded", 1)
	saw(was, is)
	p.b.waitComplete(live, is)
	if n := scanner.scans.Load(); n != 2 {
		t.Errorf("two images were scanned %d times", n)
	}
}

// harborSignatureRequired: a rollout waits for a signature. B's garbage collection then deletes the previous image with its
// signature, and a rollback brings both back.
func harborSignatureRequired(t *testing.T, p *pair) {
	live := p.repo("web:live")
	p.b.createProjectWith(p.project, map[string]string{"enable_content_trust_cosign": "true"})
	sign := func(digest string) (tag string) {
		tag = p.repo("web:") + strings.Replace(digest, ":", "-", 1) + ".sig"
		p.a.push(tag, manifestOver(t, p.a, p.repo("web"), "", "application/vnd.dev.cosign.simplesigning.v1+json", "{}", digest))
		return tag
	}
	was := p.a.push(live, image(t, 1<<14, 1))
	waitRefFailed(t, p.hq, "gd-a", live, "not signed")
	signature := sign(was)
	p.hq.waitDeliveredEverywhere(live, was)
	saw := p.b.keepPulling(live)
	prom := p.stageAll(t)
	is := p.a.push(live, image(t, 1<<14, 1))
	p.hq.waitStaged(live, "gd-a")
	prom.begin(planOf(`{name: all, groups: ["**"]}`), "", live)
	prom.waitGroupPhase("hq/gd", "running", "forbids pulling", "not signed")
	sign(is)
	prom.waitPhase("succeeded", 1)

	p.b.collect()
	for _, ref := range []string{p.repo("web@") + was, signature} {
		if _, err := p.b.servedDigest(ref); err == nil {
			t.Errorf("the garbage collection has left %s, so the rollback shows nothing", ref)
		}
	}
	prom.steer("rollback")
	prom.waitPhase("rolled-back", 1)
	saw(was, is, was)
	p.b.waitComplete(live, was)
}
