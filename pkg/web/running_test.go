package web_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// deploying returns a fabric whose clusters report, with a rollout whose soak is stopped.
func deploying() *fabric {
	f, r := newFabric(), aRollout()
	f.tree = &adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{
		group("hq", member("hq-a", "synced")), group("hq/gd", member("gd-a", "synced")),
	}}
	const release, old = "sha256:3f9a", "sha256:77be"
	f.where["shop/web:live"] = &adminv1.WhereResponse{Ref: "shop/web:live", Revision: 3, Digest: release,
		Sites: []*adminv1.SiteRef{{Site: "gd-a", Group: "hq/gd", State: "delivered", Digest: release, Want: release}},
		Running: []*adminv1.GroupRunning{
			{Group: "hq/hn", Error: "the group is unreachable"},
			// This group does not subscribe to the tag, but runs its image.
			{Group: "hq/sz", Running: []*catalogv1.Running{{State: "healthy", Cluster: "south", Digest: release}}},
			{Group: "hq/gd", Versions: map[string]string{old: "2.4.0"}, Running: []*catalogv1.Running{
				{State: "failing", Cluster: "east", Digest: release, Total: 1, Reason: "CrashLoopBackOff <b>"},
				{State: "healthy", Cluster: "east", Digest: old, Ready: 2, Total: 2},
			}},
		}}
	r.Plan.Waves[1].AwaitHealthy = true
	r.Groups[0].Running = &catalogv1.Running{State: "healthy", Ready: 3, Total: 3}
	silent := &catalogv1.Running{State: "unknown", Cluster: "east", Reason: "its reporter is silent"}
	r.Groups[1].Phase, r.Groups[1].Running, r.Groups[1].Reason = "running", silent, reasons.Running(silent).GetText()
	f.rollouts = append(f.rollouts, r)
	return f
}

// whatRuns checks that the pages of a ref and of a rollout show each report once, in both languages.
func whatRuns(t *testing.T, b *browser.Browser) {
	srv := serve(t, web.Config{Fabric: deploying()})
	const ref, rollout = "/ref/shop/web:live", "/rollout/k3x9q2mzpa"
	english := browser.View{Width: 1280, Height: 900}
	chinese := browser.View{Width: 390, Height: 844, Dark: true, Language: "zh-CN"}
	for i, c := range []struct {
		view  browser.View
		hash  string
		words []string
	}{
		{english, ref, []string{"CrashLoopBackOff <b>", "not the image of this tag", "2.4.0", "the group is unreachable"}},
		{chinese, ref, []string{"CrashLoopBackOff <b>", "运行异常", "该分组已失联"}},
		{english, rollout, []string{"workloads: healthy, 3 of 3 ready", "its reporter is silent", "the soak is stopped"}},
		{chinese, rollout, []string{"健康，3/3 就绪", "其上报程序没有上报", "观察计时已停止"}},
	} {
		p := b.Open(t, srv.URL+"/", c.view)
		p.Go(t, c.hash)
		for _, word := range c.words {
			p.Wait(t, waitTimeout, word, fmt.Sprintf("document.body.innerText.split(%q).length === 2", word))
		}
		p.Wait(t, waitTimeout, "long reports are wrapped",
			fmt.Sprintf("[...document.querySelectorAll('.state')].every((x) => x.getBoundingClientRect().right <= %d)", c.view.Width))
		for _, wrong := range append(p.Audit(t), p.Wrong()...) {
			t.Errorf("%s: %s", c.hash, wrong)
		}
		if *pictures != "" {
			if err := os.WriteFile(filepath.Join(*pictures, fmt.Sprintf("web-running-%d.png", i)), p.Screenshot(t), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		p.Close()
	}
}

// TestChinese_Health: the stored reasons of a wave that awaits health have no English left.
func TestChinese_Health(t *testing.T) {
	t.Parallel()
	page, r := newScript(t), deploying().rollouts[0]
	for _, reason := range []string{
		"hq/gd: failed: not healthy within 6h0m0s: " + r.Groups[1].Reason,
		"hq/gd: failed: unreachable during the soak",
		"waits because no group tests the release: hq/gd is offline",
	} {
		r.Reason = reason
		checkChinese(t, reason, page.call(`(r) => [require("sentences.js").textOf(r, "reason")]`, view.RolloutOf(r, nil, nil)))
	}
}
