package agent

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

// TestKeepsChanging: the replicas of a registry differ, so each delivery fails. The attempts become rare,
// and the site reports the reason. When the replicas agree, the tag is delivered.
func TestKeepsChanging(t *testing.T) { inWorld(t, testKeepsChanging) }

func testKeepsChanging(t *testing.T) {
	var asked atomic.Uint32
	var differ atomic.Bool
	proxy := proxyTo(t, embeddedRegistry(t))
	proxy.ModifyResponse = func(r *http.Response) error {
		if differ.Load() && r.Request.Method == http.MethodHead && strings.HasSuffix(r.Request.URL.Path, "/app/web/manifests/1") {
			r.Header.Set("Docker-Content-Digest", fmt.Sprintf("sha256:%064x", asked.Add(1)))
		}
		return nil
	}
	tree := runTree(t, map[string]*gate{"hq/gd": {url: serveHTTP(t, proxy)}}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	gd.waitServes("app/web:1", hq.push("app/web:1"))
	differ.Store(true)
	digest := hq.push("app/web:1")
	if pause := gd.meanRetryPause("app/web:1", "keeps-changing"); pause < leastPause {
		t.Errorf("the next attempt follows after %v, want at least %v", pause, leastPause)
	}
	if n := asked.Load(); n > 100 {
		t.Errorf("the registry was asked %d times", n)
	}
	differ.Store(false)
	gd.waitServes("app/web:1", digest)
}
