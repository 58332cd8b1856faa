package web_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// unpublished checks that every page lists unpublished pushes, and that the pages of the ref have the reason
// and the fix, even if the ref has no record yet.
func unpublished(t *testing.T, b *browser.Browser) {
	push := func(tag string) *treev1.PendingRef {
		return &treev1.PendingRef{
			Site: "hq-a", Repository: "shop/web", Tag: tag, State: "unpublished", Digest: "sha256:" + strings.Repeat("77be", 16), Since: timestamppb.Now(), Attempts: 3, NextAttempt: timestamppb.New(time.Now().Add(time.Minute)),
			Reason: "layer has two sizes <b>", Trouble: &treev1.Trouble{Cause: "content-invalid", Summary: "the image itself makes no sense", Mend: "push the image again"},
		}
	}
	f := newFabric()
	f.tree = &adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{group("hq", member("hq-a", "degraded"))}, Unpublished: []*treev1.PendingRef{push("1"), push("2")}, UnpublishedTotal: 5,
		Unread: []*treev1.UnreadRegistry{{Site: "hq-b", Since: timestamppb.Now()}, {Site: "hq-c", Since: timestamppb.Now(), Silent: true}}}
	f.where["shop/web:1"] = &adminv1.WhereResponse{
		Ref: "shop/web:1", Revision: 3, Digest: "sha256:3f9a", Unpublished: []*treev1.PendingRef{push("1")}, Notes: []string{"the registry of hq-b can't be read since noon", "3 more unpublished pushes"},
		Sites: []*adminv1.SiteRef{{Site: "hq-a", Group: "hq", State: "unpublished", Digest: push("1").GetDigest(), Want: "sha256:3f9a", Reason: "layer has two sizes <b>"}, {Site: "gd-a", Group: "hq/gd", State: "delivered"}},
	}
	f.why["gd-a shop/web:1"] = &adminv1.WhyResponse{Ref: "shop/web:1", Site: "gd-a", State: "delivered", Answer: "hq-a shows 77be77be77be since noon, which is not published: the image itself is invalid; tried 3 times since noon. Of what is published: shop/web:1 is at gd-a.",
		Notes: []string{"newer pushes to hq-c are not known: it doesn't respond since noon"}, Unpublished: []*treev1.PendingRef{push("1")}, Hops: []*adminv1.WhyHop{{Group: "hq/gd", Site: "gd-a", State: "delivered", Live: true}}}
	srv := serve(t, web.Config{Fabric: f})
	for _, v := range []struct {
		view                 browser.View
		total, at, cause, is string
		unread, silent, note string
		answer, notKnown     string
	}{
		{browser.View{Width: 1280, Height: 900}, "5 pushes at headquarters are not published: shop/web:1 (hq-a) shop/web:2 (hq-a) and 3 more", "hq-a has had 77be77be77be since", "What to do: push the image again", "not published", "The registry of hq-b has been unreadable since", "hq-c has not responded since", "3 more unpublished pushes",
			"tried 3 times since noon. Of what is published: shop/web:1 is at gd-a.", "newer pushes to hq-c are not known: it doesn't respond since noon"},
		{browser.View{Width: 390, Height: 844, Dark: true, Language: "zh-CN"}, "总部有 5 个推送尚未发布： shop/web:1 (hq-a) shop/web:2 (hq-a) 另有 3 个", "收到 77be77be77be，但尚未发布", "镜像本身有误", "未发布", "hq-b 的镜像仓库自", "hq-c 自", "另外 3 个未发布的推送",
			"hq-a 自 noon 起为 77be77be77be，尚未发布：镜像本身有误；自 noon 起已尝试 3 次。已发布的内容：shop/web:1 已分发到 gd-a。", "无法确认 hq-c 是否有新推送：自 noon 起无响应"},
	} {
		says := func(words ...string) string {
			var q []string
			for _, w := range words {
				q = append(q, fmt.Sprintf(`document.body.innerText.replace(/\s+/g, ' ').includes(%q)`, w))
			}
			return strings.Join(q, " && ")
		}
		p := b.Open(t, srv.URL+"/", v.view)
		for _, at := range []struct{ hash, shown string }{
			{"/", says(v.total, v.unread, v.silent)},
			{"/ref/shop/web:1", says(v.total, v.at, v.cause, v.is, "layer has two sizes <b>", "the registry of hq-b can't be read since noon", v.note)},
			{"/ref/shop/web:2", says(v.at, v.cause)},
			{"/why/gd-a/shop/web:1", says(v.at, v.cause, v.answer, v.notKnown)},
		} {
			p.Go(t, at.hash)
			p.Wait(t, waitTimeout, at.hash, at.shown)
			for _, w := range append(p.Audit(t), p.Wrong()...) {
				t.Errorf("%s: %s", at.hash, w)
			}
		}
		p.Close()
	}
}
