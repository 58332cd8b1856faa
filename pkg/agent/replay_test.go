package agent

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/registry"
)

// TestRestart_RegistryLostImages: a site whose registry lost an image while the agent was down is not synced
// until the image is back. Its first sweep finds that.
func TestRestart_RegistryLostImages(t *testing.T) { inWorld(t, testRestartRegistryLostImages) }

func testRestartRegistryLostImages(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	direct := embeddedRegistry(t)
	g := newGate(t, direct)
	m := newMaster(t, g.url, "")
	m.cfg.Group, m.cfg.Fabric.Parents, m.cfg.Sweep.Interval = "hq/gd", []string{hq.Config.Fabric.Listen}, time.Hour
	m.start().waitReady()
	digest := hq.push("app/web:1")
	hq.reportsAt("app/web:1", m.cfg.Site, "delivered")
	m.stop()
	client := registryClient(t, registry.Config{URL: direct})
	must(t, client.DeleteTag(t.Context(), "app/web", "1"))

	answer := make(chan struct{})
	g.refuseRequests(func(r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, "/v2/app/web/") {
			select {
			case <-answer:
			case <-r.Context().Done():
			}
		}
		return false
	})
	m.start()
	state := func(want string) func() error {
		return func() error {
			h := m.Node.Health().Sites[0]
			if h.GetState() == "synced" {
				if d, err := client.Resolve(t.Context(), "app/web", "1"); err != nil || d.GetDigest() != digest {
					t.Fatalf("it is synced, and its registry shows %v: %v", d, err)
				}
			}
			if h.GetState() != want {
				return fmt.Errorf("%v", h)
			}
			return nil
		}
	}
	eventually(t, "the sweep is waited for", state("syncing"))
	close(answer)
	eventually(t, "the image is back", state("synced"))
}

// TestRestart_BeforeReplay: an agent that has not replayed its log answers nothing from its empty catalog.
func TestRestart_BeforeReplay(t *testing.T) { inWorld(t, testRestartBeforeReplay) }

func testRestartBeforeReplay(t *testing.T) {
	a := newAgent(t, newMaster(t, embeddedRegistry(t), "").cfg)
	defer a.Close()
	s := a.admin
	for name, err := range map[string]error{
		"images --local": s.Images(&adminv1.ImagesRequest{Local: true}, &recordingStream[adminv1.ImagesResponse]{ctx: t.Context()}),
		"roles":          a.newGuard(guard.Fabric).Ready(),
	} {
		if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "--server unix:") {
			t.Errorf("%s: %v", name, err)
		}
	}
	families, err := a.Metrics.Gather()
	must(t, err)
	for _, f := range families {
		if f.GetName() == "fanout_conflicts" || f.GetName() == "fanout_deletions_held" {
			t.Errorf("it reports %v", f)
		}
	}
}
