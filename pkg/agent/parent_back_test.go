package agent

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"
)

// TestParentThatIsBackIsAskedAtOnce: a site whose delivery has failed often does not wait for its next attempt when
// its parent returns.
func TestParentThatIsBackIsAskedAtOnce(t *testing.T) { inWorld(t, testParentThatIsBackIsAskedAtOnce) }

func testParentThatIsBackIsAskedAtOnce(t *testing.T) {
	const ref = "app/web:1"
	direct := embeddedRegistry(t)
	g := newGate(t, direct)
	hq, m := newMaster(t, g.url, "").start().waitReady(), newMaster(t, embeddedRegistry(t), "")
	m.cfg.Site, m.cfg.Group, m.cfg.Fabric.Parents = "gd-a", "hq/gd", []string{hq.cfg.Fabric.Listen}
	m.cfg.Raft.Members, m.cfg.Sweep.Interval = map[string]string{"gd-a": m.cfg.Raft.Listen}, time.Hour
	gd := m.start().waitReady().site.inside()

	g.refuseRequests(func(r *http.Request) bool { // the parent goes away while it sends the layers
		first, last, _ := strings.Cut(strings.TrimPrefix(r.Header.Get("Range"), "bytes="), "-")
		checksSize := first != "" && first == last
		sends := r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, "/v2/app/web/blobs/") && !checksSize
		if sends {
			<-r.Context().Done()
		}
		return sends
	})
	digest := (&live{Agent: hq.Agent, t: t, reg: strings.TrimPrefix(direct, "http://")}).push(ref)
	until(t, "the delivery has begun", func() bool { return gd.refs.Pending(refOf(ref)) != nil })
	hq.stop()
	g.refuseRequests(nil)
	var next time.Time
	eventually(t, "the next attempt is some seconds away", func() error {
		p := gd.refs.Pending(refOf(ref))
		if next = p.GetNextAttempt().AsTime(); p.GetAttempts() < 6 || time.Until(next) < 5*time.Second {
			return fmt.Errorf("it reports %v", p)
		}
		return nil
	})
	hq.start()
	gd.waitServes(ref, digest)
	if late := time.Since(next); late >= 0 {
		t.Errorf("it was delivered %s after its next attempt was due", late)
	}
}
