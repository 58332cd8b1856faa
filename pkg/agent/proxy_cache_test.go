package agent

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestProxyCacheIsNotRead: Harbor downloads an image from upstream when a client reads a tag in a
// proxy-cache project. So the agent reads no tag there: not for a delivery or a sweep, and not when
// headquarters' registry reports what a user has pulled.
func TestProxyCacheIsNotRead(t *testing.T) { inWorld(t, testProxyCacheIsNotRead) }

func testProxyCacheIsNotRead(t *testing.T) {
	atSite, siteGate, _ := serveHarbor(t)
	atSite.SetProject("cache", harbortest.Project{Proxy: true})
	atHQ, hqGate, _ := serveHarbor(t)
	c := registryClient(t, registry.Config{Type: registry.TypeHarbor, URL: hqGate.url, Username: atHQ.Username(), Password: func() (string, error) { return atHQ.Password(), nil }})
	registrytest.Push(t, c, "upstream/app", "1", registrytest.NewImage(1))
	atHQ.SetProject("upstream", harbortest.Project{Proxy: true})
	sites := runTree(t, map[string]*gate{"hq": hqGate, "hq/gd": siteGate}, "hq", "hq/gd")
	hq, gd := sites["hq"], sites["hq/gd"]

	pushed := func(repo string, img registrytest.Image) {
		hq.handleEvent(t.Context(), registry.Event{Action: registry.ActionPush, Repository: repo, Tag: "1",
			Digest: img.Manifest.Digest, Time: time.Now()})
	}
	pushed("upstream/app", registrytest.NewImage(1))
	img := registrytest.NewImage(2)
	registrytest.Push(t, c, "cache/app", "1", img)
	pushed("cache/app", img)
	gd.waitRefState("cache/app:1", "failed", "proxy cache")
	for _, l := range []*live{hq, gd} {
		if err := l.secondSweeper().Sweep(t.Context(), true); err != nil {
			t.Errorf("%s: %v", l.Config.Group, err)
		}
	}
	if _, published := hq.Node.Catalog().Get(catalog.Ref{Repository: "upstream/app", Tag: "1"}); published {
		t.Error("what a proxy cache shows was taken for a push")
	}
	refused := hq.admin.Publish(&adminv1.PublishRequest{Ref: "upstream/app:1"}, &listing{ctx: t.Context()})
	if status.Code(refused) != codes.NotFound || !strings.Contains(refused.Error(), "upstream/app:1 is in a proxy-cache project") {
		t.Errorf("publish: %v", refused)
	}
	if found, err := hq.admin.LookUp(t.Context(), "upstream/app:1"); err != nil || found.GetFound() != promotion.FoundNothing {
		t.Errorf("a promotion finds %v, %v", found, err)
	}
	for name, h := range map[string]*harbortest.Harbor{"the site": atSite, "headquarters": atHQ} {
		if n := h.Upstream(); n > 0 {
			t.Errorf("%s: the upstream registry was asked %d times", name, n)
		}
	}
}
