package web_test

import (
	"fmt"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// noPlatform checks that the page of an image names sites for which it has no platform, and that the page of
// a site lists its platforms.
func noPlatform(t *testing.T, b *browser.Browser) {
	trouble := &treev1.Trouble{Cause: "no-platform", Summary: "the image has none of the platforms that gd-a subscribes to"}
	site := member("gd-a", "synced")
	site.Platforms = []string{"linux/amd64", "linux/arm64"}
	f := newFabric()
	f.tree = &adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{group("hq", member("hq-a", "synced")), group("hq/gd", site)}}
	f.where["shop/web:1"] = &adminv1.WhereResponse{Ref: "shop/web:1", Revision: 3, Digest: "sha256:3f9a", Sites: []*adminv1.SiteRef{
		{Site: "hq-a", Group: "hq", State: "delivered"}, {Site: "gd-a", Group: "hq/gd", State: "delivered", Trouble: trouble},
	}}
	f.why["gd-a shop/web:1"] = &adminv1.WhyResponse{Ref: "shop/web:1", Site: "gd-a", State: "delivered", Cause: "no-platform", Answer: "gd-a has nothing of it", Hops: []*adminv1.WhyHop{{Group: "hq/gd", Site: "gd-a", State: "delivered", Live: true, Trouble: trouble}}}
	srv := serve(t, web.Config{Fabric: f})
	for language, words := range map[string][3]string{
		"en-US": {"Delivered without any platform that the site subscribes to", trouble.GetSummary(), "linux/amd64, linux/arm64"},
		"zh-CN": {"已分发，但不含站点订阅的平台", "该镜像没有此站点所订阅的平台", "linux/amd64, linux/arm64"},
	} {
		p := b.Open(t, srv.URL+"/", browser.View{Width: 1280, Height: 900, Language: language})
		for i, hash := range []string{"/ref/shop/web:1", "/why/gd-a/shop/web:1", "/site/gd-a"} {
			p.Go(t, hash)
			p.Wait(t, waitTimeout, hash, fmt.Sprintf("document.body.innerText.includes(%q)", words[i]))
			if i == 0 {
				p.Wait(t, waitTimeout, "it does not say that all have the image", "!document.querySelector('.calm-note')")
			}
			for _, w := range append(p.Audit(t), p.Wrong()...) {
				t.Errorf("%s: %s", hash, w)
			}
		}
		p.Close()
	}
}
