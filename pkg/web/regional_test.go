package web_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// provinceAgent is an agent below headquarters that can hang.
type provinceAgent struct {
	*fabric
	hangs atomic.Bool
}

func (a *provinceAgent) Version(ctx context.Context) (*adminv1.VersionResponse, error) {
	if a.hangs.Load() {
		<-ctx.Done()
	}
	return a.fabric.Version(ctx)
}

func (a *provinceAgent) Rollouts(ctx context.Context, req *adminv1.RolloutsRequest, send func(*adminv1.RolloutsResponse) error) error {
	if !req.GetRegional() {
		return status.Error(codes.FailedPrecondition, "ask headquarters")
	}
	return show(ctx, a.fabric, req.GetWatch(), func() (*adminv1.RolloutsResponse, error) {
		return &adminv1.RolloutsResponse{Regional: []*adminv1.RegionalRollout{{
			Id: "k3x9q2mzpa", Groups: map[string]string{"hq/gd": "delivered", "hq/gd/sz": "waiting", "hq/gd/fs": "held"},
			Refs: []*adminv1.RegionalRollout_Ref{{Ref: "shop/web:live", Digest: "sha256:3f9a3f9a3f9a", Version: "2.5.0"}},
		}}}, nil
	}, send)
}

// inProvince checks the rollouts, versions and times on the page of a province, and that it notices the loss of its agent.
func inProvince(t *testing.T, b *browser.Browser) {
	const ref, digest = "shop/web:live", "sha256:3f9a3f9a3f9a"
	f := &provinceAgent{fabric: newFabric()}
	f.tree.Groups = []*adminv1.TreeGroup{group("hq/gd", member("gd-a", "synced")), group("hq/gd/sz", member("sz-a", "unreachable"))}
	f.images = []*adminv1.ImagesResponse{{Ref: ref, Digest: digest, Version: "2.5.0", Held: "sha256:11ab11ab11ab", HeldVersion: "2.6.0"}}
	f.where[ref] = &adminv1.WhereResponse{Ref: ref, Digest: digest, Version: "2.5.0",
		Notes: []string{"it is pinned until 2031-05-04T20:02:01Z", "next attempt at 14:02:11 UTC", "2031-05-04 10:30 Asia/Tokyo"},
		Sites: []*adminv1.SiteRef{
			{Site: "gd-a", Group: "hq/gd", State: "delivered", Digest: digest, Version: "2.5.0"},
			{Site: "sz-a", Group: "hq/gd/sz", State: "waiting", LastDigest: "sha256:77be77be77be", Version: "2.4.0",
				LastSeen: timestamppb.New(time.Date(2020, 5, 4, 3, 7, 0, 0, time.UTC))},
		}}
	srv := serve(t, web.Config{Fabric: f})
	for _, v := range []browser.View{{Width: 1280, Height: 900}, {Width: 390, Height: 844, Language: "zh-CN"}} {
		v.Zone = "Asia/Shanghai"
		p := b.Open(t, srv.URL+"/", v)
		at := func(name, hash, shown string) {
			t.Helper()
			p.Go(t, hash)
			p.Wait(t, waitTimeout, name, shown)
			for _, w := range p.Audit(t) {
				t.Errorf("%s: %s", name, w)
			}
			if *pictures != "" {
				if err := os.WriteFile(filepath.Join(*pictures, fmt.Sprintf("province-%s-%d.png", name, v.Width)), p.Screenshot(t), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		}
		at("images", "/images", pageSays("2.5.0", "2.6.0"))
		at("ref", "/ref/"+ref, pageSays("2.5.0", "2.4.0", "k3x9q2mzpa", "11:07", "04:02:01", "22:02:11", "09:30")+
			` && !document.querySelector('main').innerText.includes('UTC') && document.querySelector('footer').innerText.includes('UTC+08:00')`)
		at("rollouts", "/rollouts", pageSays("2.5.0")+` && document.querySelectorAll('.groupchip').length === 3`)
		for _, w := range p.Wrong() {
			t.Error(w)
		}

		const lost = `document.querySelector('.status .bad') && /respond|无响应/.test(document.querySelector('#notices').innerText)`
		const live = `document.querySelector('.status .good')`
		f.hangs.Store(true)
		at("lost", "/rollouts", lost)
		f.hangs.Store(false)
		p.Wait(t, waitTimeout, "the agent answers again", live)
		f.change(func() { f.fails = status.Error(codes.Unavailable, "connection refused") })
		p.Wait(t, waitTimeout, "the agent has stopped", lost)
		f.change(func() { f.fails = nil })
		p.Wait(t, waitTimeout, "the agent is back", live)
		p.Close()
	}
}
