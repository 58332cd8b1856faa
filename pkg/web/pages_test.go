package web_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

var pictures = flag.String("web.pictures", "", "a folder for pictures of the pages that TestPages_Long looks at")

// troubled is a fabric of 400 groups with all kinds of problems.
func troubled() *fabric {
	f := wideFabric(400)
	f.rollouts, f.links = append(f.rollouts, aRollout()), someLinks()
	waiting := aRollout()
	waiting.Id, waiting.Phase, waiting.Wave, waiting.Reason = "waits", "awaiting-approval", 2, "wave rest waits for an approval"
	waiting.Waves[1].Phase, waiting.Waves[2].Phase = "succeeded", "awaiting-approval"
	f.rollouts = append(f.rollouts, waiting)
	sha := func(s string) string { return "sha256:" + strings.Repeat(s, 16) }
	f.conflicts = []*adminv1.ConflictInfo{{
		Ref: "shop/web:2.4.1", Reason: "pushed at two registries within two seconds", NotedAt: timestamppb.Now(),
		Winner: &adminv1.ConflictSide{Digest: sha("3f9a"), Version: "2.4.1-7", Site: "hq-a", PushedAt: timestamppb.Now(), PublishedBy: "webhook"}, Loser: &adminv1.ConflictSide{Digest: sha("77be"), Site: "hq-b", PushedAt: timestamppb.Now()},
	}}
	f.deletions = []*adminv1.DeletionInfo{{Ref: "old/app:1", Site: "hq-a", State: "held", NotedAt: timestamppb.Now(), Digest: sha("11ab")}}
	f.images = []*adminv1.ImagesResponse{
		{Ref: "shop/web:2.4.1", Digest: sha("3f9a"), Size: 734 << 20, Revision: 812, PublishedAt: timestamppb.Now(), PublishedBy: "webhook", Origin: "hq-a", Referrers: 2},
		{Ref: "base/<img src=x onerror=alert(1)>:1", Digest: sha("77be"), Revision: 2, Deleted: true},
	}
	f.events = []*adminv1.EventsResponse{
		{Time: timestamppb.Now(), First: timestamppb.Now(), Type: "Normal", Reason: "Published", Ref: "shop/web:2.4.1", Message: "as revision 812", Count: 1, Site: "hq-a"},
		{Time: timestamppb.Now(), First: timestamppb.Now(), Type: "Warning", Reason: "DeliveryFailed", Ref: "shop/web:2.4.1", Message: "registry answered 413 <script>alert(1)</script>", Count: 4, Site: "hq-a"},
	}
	f.pending["c04-05"] = &adminv1.PendingResponse{Site: "c04-05", Refs: []*adminv1.PendingAtSite{{Ref: "shop/web:2.4.1", At: &adminv1.SiteRef{
		State: "failed", Reason: "registry answered 413: quota of project shop: 3.1 of 3.0 GiB", Attempts: 4, NextAttempt: timestamppb.New(time.Now().Add(time.Minute)), Since: timestamppb.Now(), BytesLeft: 1 << 20,
	}, Trouble: &treev1.Trouble{Cause: "quota", Mend: "raise the quota of project shop <b>"}}}}
	f.why["c04-05 shop/web:2.4.1"] = &adminv1.WhyResponse{
		Ref: "shop/web:2.4.1", Site: "c04-05", Digest: sha("3f9a"), Revision: 812, State: "failed", Cause: "quota", Answer: "shop/web:2.4.1 is not at c04-05: the quota of project shop is used up.", Mend: "raise the quota of project shop <b>",
		Notes: []string{"pushed otherwise at hq-b, where it lost"},
		Hops: []*adminv1.WhyHop{
			{Group: "hq", Root: "hq-a", State: "delivered", Revision: 812, Want: 812, Live: true, Receipt: &adminv1.Receipt{At: timestamppb.Now(), Bytes: 7 << 20, BytesSaved: 55 << 20, Sources: []string{"hq-b"}}},
			{Group: "hq/province-04", Root: "p04", Carrier: "p04b", Parent: "hq", State: "delivering", Revision: 800, Want: 812, LastContact: timestamppb.Now(), Link: "idle for 4 s", Away: "it hangs", Blob: &treev1.BlobProgress{Digest: sha("77be"), Size: 9 << 20, Have: 3 << 20, Source: "hq-a", Rate: 5 << 20}, BytesLeft: 6 << 20},
			{Group: "hq/province-04/city-05", Site: "c04-05", DetachedSince: timestamppb.Now(), State: "failed", Revision: 812, Want: 812, Live: true, Attempts: 4, NextAttempt: timestamppb.Now(), Reason: "registry answered 413", Trouble: &treev1.Trouble{Cause: "quota", Summary: "the quota of project shop is used up: 3.1 of 3.0 GiB", Mend: "raise the quota of project shop <b>"}},
		},
	}
	for _, g := range f.tree.GetGroups() {
		for _, m := range g.GetMembers() {
			switch m.GetSite() {
			case "hq-a":
				m.RegistryOpen, m.RegistryOpenSince, m.ExistingImages = true, timestamppb.Now(), 3
				m.ExistingSince, f.tree.AccessOpenSince = timestamppb.Now(), timestamppb.Now()
			case "hq-b":
				m.CertificateExpires = timestamppb.New(time.Now().Add(72 * time.Hour))
			case "c04-05":
				m.Disk, m.CertificateExpires = &treev1.Disk{Free: 3 << 30, Total: 8 << 30}, timestamppb.New(time.Date(2031, 5, 4, 3, 2, 1, 0, time.UTC))
			}
		}
	}
	return f
}

// TestPages_Long tests the page in Chromium, which is started once.
func TestPages_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	b := browser.Start(t)
	t.Run("Every", func(t *testing.T) { everyPage(t, b) })
	t.Run("AsItIs", func(t *testing.T) { asItIs(t, b) })
	t.Run("Unpublished", func(t *testing.T) { unpublished(t, b) })
	t.Run("NoPlatform", func(t *testing.T) { noPlatform(t, b) })
	t.Run("Running", func(t *testing.T) { whatRuns(t, b) })
	t.Run("Acting", func(t *testing.T) { acting(t, b) })
	t.Run("Releasing", func(t *testing.T) { releasing(t, b) })
	t.Run("Province", func(t *testing.T) { inProvince(t, b) })
	t.Run("History", func(t *testing.T) { historyBars(t, b) })
	t.Run("Search", func(t *testing.T) { search(t, b) })
	t.Run("Fleet", func(t *testing.T) { fleetPages(t, b) })
	t.Run("FilterSites", func(t *testing.T) { filterSites(t, b) })
	t.Run("Board", func(t *testing.T) { findCityBehind(t, b) })
	t.Run("Reconnect", func(t *testing.T) { reconnect(t, b) })
}

// everyPage checks all pages of a large fabric with problems: there are no errors, everything is readable,
// and names are never parsed as HTML.
func everyPage(t *testing.T, b *browser.Browser) {
	srv := serve(t, web.Config{Fabric: troubled()})
	for _, v := range []struct {
		name string
		browser.View
	}{
		{"wide", browser.View{Width: 1280, Height: 900}}, {"narrow", browser.View{Width: 390, Height: 844, Dark: true, Language: "zh-CN"}},
	} {
		p := b.Open(t, srv.URL+"/", v.View)
		for _, at := range []struct{ name, hash, shown string }{
			{"tree", "/", `document.querySelectorAll('.card').length === 32 && ['fanoutctl rollout approve waits', 'fanoutctl ca issue', 'registry: {auth: {htpasswd: FILE}}', 'fanoutctl doctor', 'fanoutctl apply -f FILE', 'fanoutctl publish --existing'].every((x) => [...document.querySelectorAll('.needs li')].some((li) => li.innerText.includes(x))) && [...document.querySelectorAll('.needs li')].some((li) => li.innerText.includes('fanoutctl doctor') && li.querySelector('.since').innerText !== '')`},
			{"group", "/group/hq/province-04", `document.querySelectorAll('tbody tr').length > 10`},
			{"site", "/site/c04-05", `['3.1 of 3.0 GiB', document.documentElement.lang === 'en' ? 'Agent disk' : 'Agent 磁盘', '3.0 GiB', '8.0 GiB', '2031'].every((x) => document.querySelector('main').innerText.replace(/\s/g, ' ').includes(x)) && document.querySelector('.more')?.hash === '#/why/c04-05/shop/web:2.4.1'`},
			{"why", "/why/c04-05/shop/web:2.4.1", `['3.1 of 3.0 GiB', '3.0 MiB', '9.0 MiB', '6.0 MiB', '55.0 MiB', 'it hangs', 'idle for 4 s', 'hq-b', 'pushed otherwise'].every((x) => document.querySelector('main').innerText.replace(/\s/g, ' ').includes(x)) && document.querySelectorAll('.hops > li').length === 3`},
			{"ref", "/ref/shop/web:2.4.1", `document.querySelectorAll('.cell').length === 432 && Number(document.querySelector('[role=progressbar]').ariaValueNow) > 90`},
			{"images", "/images", `document.querySelector('main').innerText.includes('<img src=x onerror=alert(1)>')`},
			{"rollouts", "/rollouts", `document.querySelectorAll('.item').length === 2`},
			{"rollout", "/rollout/k3x9q2mzpa", `document.querySelector('.clock')`},
			{"waits", "/rollout/waits", `document.querySelector('.command .copy') && document.querySelector('.hint').innerText.includes('fanoutctl ui')`},
			{"links", "/links", `document.querySelectorAll('tbody tr').length === 5 && document.querySelector('main').innerText.includes(document.documentElement.lang === 'en' ? 'too old' : '版本过旧') && /(deltas saved|增量传输节省) 900\sGiB/.test(document.querySelector('main').innerText)`},
			{"link", "/link/hq/gd", `document.querySelectorAll('.plot rect').length === 96 && document.querySelector('.plot .limit').getAttribute('d').includes('M') && /41\.0\sGiB/.test(document.querySelector('main').innerText)`},
			{"conflicts", "/conflicts", `document.querySelectorAll('.item').length === 2 && document.querySelector('.side .version')?.textContent === '2.4.1-7'`},
			{"events", "/events", `document.querySelector('main').innerText.includes('<script>alert(1)</script>')`},
		} {
			p.Go(t, at.hash)
			p.Wait(t, waitTimeout, at.name, at.shown)
			if at.name == "why" || at.name == "site" {
				for text, chinese := range map[string]bool{"配额已用完": true, "提高该项目的配额": true, "raise the quota of project shop <b>": false} {
					p.Wait(t, waitTimeout, "the cause and the fix in the language of the page", fmt.Sprintf(`document.querySelector('main').innerText.includes(%q) === %v`, text, chinese == (v.Language != "")))
				}
			}
			for _, w := range append(p.Audit(t), p.Wrong()...) {
				t.Errorf("%s, %s: %s", at.name, v.name, w)
			}
			if *pictures != "" {
				if err := os.WriteFile(filepath.Join(*pictures, fmt.Sprintf("web-400-%s-%s.png", at.name, v.name)), p.Screenshot(t), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		}
		p.Close()
	}
}

// asItIs checks a group that responds although a member doesn't, a contact that is now, a lag without
// revisions, a blob that was just requested, and events in Chinese.
func asItIs(t *testing.T, b *browser.Browser) {
	ago := func(d time.Duration) *timestamppb.Timestamp { return timestamppb.New(time.Now().Add(-d)) }
	f := newFabric()
	late := member("gd-b", "degraded")
	late.LagSeconds, late.LastContact = 77, ago(40*time.Second)
	gd := group("hq/gd", late, member("gd-a", "unreachable"))
	gd.Answers, gd.LagSeconds, gd.LastContact = true, 77, ago(40*time.Second)
	hn := group("hq/hn", member("hn-a", "unreachable"))
	hn.LastContact = ago(40 * time.Second)
	hn.Members[0].LastContact = ago(40 * time.Second)
	hq := group("hq", member("hq-a", "synced"))
	hq.Answers = true
	f.tree.Groups = []*adminv1.TreeGroup{hq, gd, hn}
	paused := aRollout()
	paused.Phase, paused.Reason = "paused", "wave canary: failed are 1 of at most 0 groups: hq/gd"
	f.rollouts = append(f.rollouts, paused)
	f.events = []*adminv1.EventsResponse{{Time: timestamppb.Now(), First: timestamppb.Now(), Type: "Normal", Reason: "Published", Ref: "shop/web:1", Message: "sha256:3f9a as revision 812, by chen", Count: 1}, {Time: timestamppb.Now(), First: timestamppb.Now(), Reason: "NewWord", Message: "m", Count: 1}}
	asked := func(site string, since time.Duration) {
		f.why[site+" shop/web:1"] = &adminv1.WhyResponse{Ref: "shop/web:1", Site: site, Answer: "it is on its way", Hops: []*adminv1.WhyHop{{Group: "hq/gd", Site: site, State: "delivering", Live: true, Blob: &treev1.BlobProgress{Digest: "sha256:77be", Size: 9 << 20, Source: "hq-a", Since: ago(since)}}}}
	}
	asked("gd-a", -time.Hour) // the test can be slow
	asked("gd-b", 6*time.Second)
	srv := serve(t, web.Config{Fabric: f, Tick: 50 * time.Millisecond, Retry: 50 * time.Millisecond})
	says := func(yes bool, words ...string) string {
		q := make([]string, 0, len(words))
		for _, w := range words {
			q = append(q, fmt.Sprintf(`document.querySelector('main').innerText.replace(/\s/g, ' ').includes(%q) === %v`, w, yes))
		}
		return strings.Join(q, " && ")
	}
	p := b.Open(t, srv.URL+"/", browser.View{Width: 1280, Height: 900})
	p.Wait(t, waitTimeout, "one link of two is cut, and the other's group says why it is not well", `document.querySelectorAll('.link').length === 2 && document.querySelectorAll('.link.cut').length === 1 && document.querySelector('[data-path="hq/gd"]').getAttribute('aria-label').includes('a member is unreachable')`)
	for _, at := range []struct{ hash, shown string }{
		{"/group/hq/gd", says(true, "The root gd-b responds", "Attached to", "What to do: start the agent of gd-a, or fix the network to it", "just now", "0 revisions, 1 min 17 s") + " && " + says(false, "s ago")},
		{"/group/hq/hn", says(true, "s ago", "unknown", "Last attached to", "What to do: start the agent of hn-a, or fix the network to it") + " && " + says(false, "just now", "responds")},
		{"/site/gd-b", says(true, "just now", "0 revisions, 1 min 17 s")},
		{"/site/hn-a", says(true, "s ago", "What to do: start the agent of hn-a, or fix the network to it") + " && " + says(false, "just now")},
		{"/why/gd-a/shop/web:1", says(true, "just requested")},
		{"/why/gd-b/shop/web:1", says(true, "no data received")},
		{"/events", says(true, "Published")},
	} {
		p.Go(t, at.hash)
		p.Wait(t, waitTimeout, at.hash, at.shown)
	}
	p.Close()
	p = b.Open(t, srv.URL+"/", browser.View{Width: 1280, Height: 900, Language: "zh-CN"})
	for hash, shown := range map[string]string{"/group/hq/hn": "处理建议：启动 hn-a 的 Agent，或排查网络连接", "/site/hn-a": "处理建议：启动 hn-a 的 Agent，或排查网络连接",
		"/rollouts": "批次 canary：已有 1 个分组失败，最多允许 0 个：hq/gd", "/": "批次 canary：已有 1 个分组失败，最多允许 0 个：hq/gd"} {
		p.Go(t, hash)
		p.Wait(t, waitTimeout, hash+" in Chinese", says(true, shown))
	}
	p.Go(t, "/events")
	p.Wait(t, waitTimeout, "events in Chinese, and a word that is new as it came", says(true, "已发布", "变更序号 812，操作人 chen", "NewWord")+` && document.querySelector('[title=Published]')`)
	for _, w := range append(p.Audit(t), p.Wrong()...) {
		t.Error(w)
	}
	p.Close()
}

// search checks that matches are expanded and everything else is dimmed, also for a state, and that all
// groups can be expanded.
func search(t *testing.T, b *browser.Browser) {
	srv := serve(t, web.Config{Fabric: wideFabric(400)})
	p := b.Open(t, srv.URL+"/", browser.View{Width: 1280, Height: 900})
	p.Wait(t, waitTimeout, "the tree", `document.querySelectorAll('.card').length === 32`)
	p.Wait(t, waitTimeout, "the worst province first", `document.querySelectorAll('.card')[1].dataset.path === 'hq/province-09'`)
	p.Go(t, "/group/hq")
	p.Wait(t, waitTimeout, "the problems, then the provinces", `document.body.innerText.includes('366 more groups')`)
	p.Go(t, "/")
	p.Wait(t, waitTimeout, "the tree again", `document.querySelectorAll('.card').length === 32`)
	p.Click(t, "#tree-search")
	p.Key(t, "c09-02")
	p.Wait(t, waitTimeout, "the one province is unfolded", `document.querySelectorAll('.card').length === 44 && document.querySelectorAll('.card:not(.dim)').length === 1`)
	p.Eval(t, `(() => { const s = document.querySelector('#tree-search'); s.value = ''; s.dispatchEvent(new Event('input')); })()`)
	p.Wait(t, waitTimeout, "folded again", `document.querySelectorAll('.card').length === 32 && !document.querySelector('.dim')`)
	p.Click(t, ".chip:nth-child(2)") // degraded
	p.Wait(t, waitTimeout, "the degraded one", `document.querySelectorAll('.card:not(.dim)').length === 1 && document.querySelector('.card:not(.dim)').dataset.path === 'hq/province-04/city-05'`)
	p.Click(t, ".chip:nth-child(2)")
	p.Click(t, ".zooming button:last-child")
	p.Wait(t, waitTimeout, "all", `document.querySelectorAll('.card').length === 400`)
	if w := append(p.Audit(t), p.Wrong()...); len(w) > 0 {
		t.Errorf("%q", w)
	}
	p.Click(t, ".zooming button:nth-last-child(2)")
	p.Wait(t, waitTimeout, "the healthy are folded, the others not", `document.querySelector('[data-path="hq/province-04/city-05"]') && !document.querySelector('[data-path="hq/province-05/city-05"]')`)
}

// reconnect checks that a page keeps its data when the stream breaks, and reconnects.
func reconnect(t *testing.T, b *browser.Browser) {
	f := wideFabric(40)
	srv := serve(t, web.Config{Fabric: f, Tick: 50 * time.Millisecond})
	p := b.Open(t, srv.URL+"/", browser.View{Width: 1280, Height: 900})
	p.Wait(t, waitTimeout, "the tree", `document.querySelectorAll('.card').length > 30`)
	srv.CloseClientConnections()
	f.change(func() { f.tree.Groups[0] = group("hq", member("hq-a", "conflict")) })
	p.Wait(t, waitTimeout, "it goes on", `document.querySelector('[data-path="hq"]').getAttribute('aria-label').includes('conflict') && document.querySelector('.status .good')`)
}
