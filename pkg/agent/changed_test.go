package agent

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/keeper"
)

// leastPause is the shortest wait after ChangedFailed attempts that met ErrChanged.
const leastPause = keeper.ChangedFirst << (keeper.ChangedFailed - keeper.ChangedAtOnce) / 2

// pause waits until two attempts of a ref have failed, and returns the mean time between them.
func (l *live) pause(ref, cause string) time.Duration {
	l.t.Helper()
	failed := func(attempts uint32) (p *treev1.PendingRef) {
		l.t.Helper()
		eventually(l.t, "the site reports "+cause, func() error {
			p = l.refs.ToDo(at(ref))
			if p.GetTrouble().GetCause() != cause || p.GetAttempts() < attempts || p.GetNextAttempt() == nil {
				return fmt.Errorf("pending: %v", p)
			}
			return nil
		})
		return p
	}
	first := failed(keeper.ChangedFailed)
	next := failed(first.GetAttempts() + 1)
	passed := next.GetNextAttempt().AsTime().Sub(first.GetNextAttempt().AsTime())
	return passed / time.Duration(next.GetAttempts()-first.GetAttempts())
}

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
	gd.shows("app/web:1", hq.push("app/web:1"))
	differ.Store(true)
	digest := hq.push("app/web:1")
	if pause := gd.pause("app/web:1", "keeps-changing"); pause < leastPause {
		t.Errorf("the next attempt follows after %v, want at least %v", pause, leastPause)
	}
	if n := asked.Load(); n > 100 {
		t.Errorf("the registry was asked %d times", n)
	}
	differ.Store(false)
	gd.shows("app/web:1", digest)
}
