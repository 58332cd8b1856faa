package integration

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

var webScreenshots = flag.String("web.pictures", "", "a directory for screenshots of the web page; if it is set, TestWebPage_Long runs nine sites instead of three")

const (
	// follows is the maximum delay with which the page shows what the agent knows.
	follows = 2 * time.Second
	// changes is the number of measurements. The median counts, because the machine may be busy.
	changes = 5
)

// screenshot saves a screenshot, if that was requested.
func (l webLook) screenshot(name string) {
	l.t.Helper()
	if *webScreenshots == "" {
		return
	}
	l.page.Wait(l.t, waitLimit, "nothing is loading", `!document.querySelector('main p.quiet[role=status]')`)
	png := l.page.Screenshot(l.t)
	if len(png) > 150<<10 {
		l.t.Errorf("the screenshot %s has %d bytes", name, len(png))
	}
	if err := os.WriteFile(filepath.Join(*webScreenshots, "web-"+name+".png"), png, 0o644); err != nil {
		l.t.Fatal(err)
	}
}

// card is true if the label of a group in the tree contains a text.
func card(path, says string) string {
	return fmt.Sprintf(`(document.querySelector('[data-path=%q]')?.getAttribute('aria-label') || '').includes(%q)`, path, says)
}

// webFabric starts three sites, or nine for screenshots. The test can set the rate of the links from
// headquarters.
func webFabric(t *testing.T) map[string]*site {
	specs := []spec{{name: "hq-a", group: "hq", counted: true}, {name: "gd-a", group: "hq/guangdong", extra: "labels: {tier: province}\n"}, {name: "sz-a", group: "hq/guangdong/shenzhen"}}
	if *webScreenshots != "" {
		specs = append(specs, spec{name: "hq-b", group: "hq", counted: true}, spec{name: "hq-c", group: "hq", counted: true}, spec{name: "hn-a", group: "hq/hunan", extra: "labels: {tier: province}\n"},
			spec{name: "fs-a", group: "hq/guangdong/foshan"}, spec{name: "cs-a", group: "hq/hunan/changsha"}, spec{name: "zz-a", group: "hq/hunan/zhuzhou"})
	}
	return start(t, specs...)
}

func pace(sites map[string]*site, limit rate.Limit) {
	for _, s := range sites {
		if s.link == nil {
			continue
		}
		if limit == rate.Inf {
			s.link.pace.Store(nil)
		} else {
			s.link.pace.Store(rate.NewLimiter(limit, 256<<10))
		}
	}
}

// TestWebPage_Long opens every page in Chromium during deliveries and a rollout, in two widths, both themes and
// both languages. The browser reports no errors, everything is readable and accessible, and the page follows
// what the agent knows. Then headquarters is down, and a province's own agent shows its subtree.
func TestWebPage_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	b := browser.Start(t)
	sites := webFabric(t)
	hq, gd := sites["hq-a"], sites["gd-a"]
	push(t, hq, "base/os:12", image(t, 1<<18, 2))
	digest := push(t, hq, "shop/web:2.4.1", image(t, 1<<18, 3))
	for _, s := range sites {
		waitServes(t, s, "shop/web:2.4.1", digest)
	}
	var looks []webLook
	for _, v := range screens {
		looks = append(looks, webLook{t, b.Open(t, "http://"+hq.http+"/", v.View), v.name})
	}
	for _, l := range looks {
		l.page.Wait(t, waitLimit, "the tree is drawn", fmt.Sprintf(`document.querySelectorAll('[role=treeitem]').length === %d`, map[bool]int{true: 3, false: 7}[*webScreenshots == ""]))
		l.audit("/")
	}
	followed(t, gd, hq, looks[0])

	// A slow delivery, and a rollout that soaks and then waits for an approval.
	pace(sites, 700<<10)
	newer := push(t, hq, "shop/web:2.5.0", image(t, 4<<20, 2))
	for _, l := range looks {
		l.at("/ref/shop/web:2.5.0", "it is being delivered", `document.querySelectorAll('.cell').length > 1 && document.querySelector('.link.flows')`)
		l.at("/", "it is seen in the tree", `document.querySelector('.link.flows')`)
		l.screenshot("tree-" + l.name)
	}
	if *webScreenshots != "" {
		pace(sites, rate.Inf) // the screenshot should show a rollout, not a link that is too slow for nine sites
		waitServes(t, sites["zz-a"], "shop/web:2.5.0", newer)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitLimit)
	defer cancel()
	started, err := hq.admin().StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"shop/web:2.4.1"}, As: "stable", PlanName: "prod", Plan: []byte(`apiVersion: fanout/v1
kind: Plan
metadata: {name: prod}
spec:
  waves:
  - {name: canary, groups: [hq/guangdong/shenzhen], soak: 1s}
  - {name: provinces, selector: {matchLabels: {tier: province}}, soak: 12s}
  - {name: rest, groups: ['**'], gates: {before: [{approval: {}}]}}
`)})
	if err != nil {
		t.Fatal(err)
	}
	id := started.GetRollout().GetId()
	for _, l := range looks {
		l.at("/rollout/"+id, "the soak of the second wave runs", `document.querySelectorAll('.wave').length === 3 && document.querySelector('.wave:nth-child(2) .clock')`)
		l.screenshot("rollout-" + l.name)
	}
	first := browser.Value[string](t, looks[0].page, `document.querySelector('.clock').textContent`)
	looks[0].page.Wait(t, waitLimit, "the clock runs", fmt.Sprintf(`document.querySelector('.clock')?.textContent !== %q`, first))
	for _, l := range looks {
		l.at("/rollouts", "the rollout is listed", reads("shop/web:stable"))
		l.at("/images", "the images are listed", reads("base/os", "shop/web", "2.5.0"))
		l.at("/images?repository=base/os", "one repository", `document.querySelectorAll('.repository').length === 1`)
		l.at("/", "the rollout is on the front page", `document.querySelectorAll('.front-rollouts .bar').length === 3`)
		l.at("/sites?label=tier%3Dprovince", "only provinces", reads("gd-a")+" && !"+reads("sz-a"))
		l.at("/events", "events are listed", reads("shop/web:2.5.0")+` && document.querySelector('[title=Published]')`)
		l.at("/conflicts", "there is none", `document.querySelector('.calm-note')`)
		l.at("/site/gd-a", "the site's facts", reads("gd-a", "embedded"))
		l.at("/group/hq/guangdong", "the group's facts", reads("gd-a", "shenzhen"))
		l.at("/ref/no/such:1", "a ref that is not there", `document.querySelector('.callout')`)
		l.at("/nothing", "a page that is not there", `document.querySelector('main a')`)
		l.at("/rollout/"+id, "it waits for a person", reads("fanoutctl rollout approve "+id))
		l.at("/ref/shop/web:2.4.1", "it is everywhere", fmt.Sprintf(`document.querySelectorAll('.cell .good').length === %d`, len(sites)))
		l.screenshot("ref-" + l.name)
	}
	problemsAndHistory(t, sites["sz-a"], looks)
	keyboard(t, looks[0])
	switches(t, looks[1])
	for _, l := range looks {
		l.page.Close()
	}

	// Headquarters is down.
	pace(sites, rate.Inf)
	for name, s := range sites {
		if s.group == "hq" {
			t.Logf("%s is stopped", name)
			s.stop()
		}
	}
	for i, v := range screens {
		l := webLook{t, b.Open(t, "http://"+gd.http+"/", v.View), v.name + ", without headquarters"}
		l.page.Wait(t, waitLimit, "the province shows its subtree", `document.querySelector('[data-path="hq/guangdong"]') && document.querySelector('[data-path="hq/guangdong/shenzhen"]') && document.querySelector('.info') && document.querySelector('.card.ghost')`)
		l.audit("/")
		if i == 0 {
			l.screenshot("province")
		}
		l.at("/sites", "only its own sites", reads("gd-a", "sz-a")+" && !"+reads("hq-a"))
		l.at("/site/sz-a", "a site below", reads("sz-a", "embedded"))
		l.at("/ref/shop/web:2.4.1", "its sites", fmt.Sprintf(`document.querySelectorAll('.cell').length === %d`, map[bool]int{true: 2, false: 3}[*webScreenshots == ""]))
		l.at("/rollouts", "the rollout of the region", reads(id, "shop/web:stable", "2.4.1", "shenzhen"))
		l.at("/conflicts", "headquarters alone knows", `document.querySelector('.callout')`)
		l.page.Close()
	}
}

// problemsAndHistory stops a city for a while. The list of problems links to the manual, and the history has the outage.
func problemsAndHistory(t *testing.T, city *site, looks []webLook) {
	t.Helper()
	const manualLink = `document.querySelector('.needs a[href$="#unreachable"]')`
	city.stop()
	for _, l := range looks {
		l.at("/", "the city is a problem", manualLink)
		l.screenshot("problems-" + l.name)
		l.at("/sites", "the city comes first", `document.querySelector('tbody tr:first-child .dead')`)
		l.screenshot("sites-" + l.name)
		l.at("/site/"+city.name, "the time of its last report", `document.querySelector('main .callout b')`)
		l.screenshot("silent-" + l.name)
		l.at("/history", "the outage is recorded", `document.querySelector('.history .was-error')`)
		l.page.Click(t, `[data-key="history `+city.group+`"]`)
		l.page.Wait(t, waitLimit, "the outage is listed", `document.querySelector('.history-details a')`)
		l.screenshot("history-" + l.name)

		l.at("/", "the city is still a problem", manualLink)
		l.page.Eval(t, `void setTimeout(() => location.assign(`+manualLink+`.href))`)
		l.page.Wait(t, waitLimit, "the manual shows the cause",
			`document.querySelector('.manual tr:has(:target)')?.innerText.includes('A site is unreachable')`)
		l.audit("the manual")
		l.page.Eval(t, `void setTimeout(() => location.assign('/'))`)
		l.page.Wait(t, waitLimit, "the page is back", manualLink)
	}
	city.start()
	looks[0].page.Wait(t, waitLimit, "the city is back", "!"+manualLink)
}

// followed measures how soon the page shows what its agent knows, when a group far below is frozen and
// thawed.
func followed(t *testing.T, changed, asked *site, l webLook) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	c := changed.admin()
	var took []time.Duration
	for i := range changes {
		freeze := i%2 == 0
		if _, err := c.SetFreeze(ctx, &adminv1.SetFreezeRequest{Group: changed.group, Thaw: !freeze, Reason: "a try", Until: timestamppb.New(time.Now().Add(time.Hour))}); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the agent knows", func() error {
			var doc struct {
				Groups []struct {
					Group  string
					Freeze *struct{}
				}
			}
			if _, err := asked.getDocument(&doc, "tree", "group", changed.group); err != nil {
				return err
			}
			if len(doc.Groups) == 0 || (doc.Groups[0].Freeze != nil) != freeze {
				return errors.New("not yet")
			}
			return nil
		})
		shown := card(changed.group, "frozen")
		if !freeze {
			shown = "!" + shown
		}
		took = append(took, l.page.Wait(t, waitLimit, "the page follows", shown))
	}
	if _, err := c.SetFreeze(ctx, &adminv1.SetFreezeRequest{Thaw: true}); err != nil {
		t.Fatal(err)
	}
	slices.Sort(took)
	t.Logf("the page followed after %s", took)
	if took[len(took)/2] > follows {
		t.Errorf("the page follows after %s (median); want %s", took, follows)
	}
}

// keyboard uses the tree without a mouse.
func keyboard(t *testing.T, l webLook) {
	t.Helper()
	l.page.Go(t, "/")
	l.page.Wait(t, waitLimit, "the tree", `document.querySelector('[data-path="hq"]')`)
	l.page.Eval(t, `void document.querySelector('[data-path="hq"]').focus()`)
	focused := func(path string) string {
		return fmt.Sprintf(`document.activeElement.dataset.path === %q`, path)
	}
	l.page.Key(t, "\u0303") // the right arrow
	l.page.Wait(t, waitLimit, "right goes to the first child", `document.activeElement.getAttribute('aria-level') === '2'`)
	l.page.Key(t, "\u0302") // the left one
	l.page.Wait(t, waitLimit, "left folds nothing here but goes up", focused("hq")+` || document.activeElement.getAttribute('aria-expanded') === 'false'`)
	l.page.Eval(t, `void document.querySelector('[data-path="hq"]').focus()`)
	l.page.Key(t, " ")
	l.page.Wait(t, waitLimit, "space folds", `document.querySelectorAll('[role=treeitem]').length === 1 && `+focused("hq"))
	l.page.Key(t, "/")
	l.page.Wait(t, waitLimit, "the slash goes to the search", `document.activeElement.id === 'tree-search'`)
	l.page.Key(t, "shen")
	l.page.Wait(t, waitLimit, "what is searched for is unfolded", `document.querySelector('[data-path="hq/guangdong/shenzhen"]') && document.querySelector('.card.dim')`)
	l.page.Key(t, "\r")
	l.page.Wait(t, waitLimit, "Enter goes to what was found", focused("hq/guangdong/shenzhen"))
	l.page.Key(t, "\r")
	l.page.Wait(t, waitLimit, "and opens it", `location.hash === '#/group/hq/guangdong/shenzhen'`)
	l.audit("by keyboard")
}

// switches changes the language and the theme, which the browser remembers.
func switches(t *testing.T, l webLook) {
	t.Helper()
	l.page.Go(t, "/")
	l.page.Wait(t, waitLimit, "Chinese, as the browser asks for", `document.documentElement.lang === 'zh-CN' && document.querySelector('h1')?.textContent === '拓扑'`)
	ground := browser.Value[string](t, l.page, `getComputedStyle(document.body).backgroundColor`)
	l.page.Click(t, `[data-do="theme"]`)
	l.page.Wait(t, waitLimit, "light", fmt.Sprintf(`getComputedStyle(document.body).backgroundColor !== %q`, ground))
	l.audit("in the light")
	l.page.Click(t, `[data-do="language"]`)
	l.page.Wait(t, waitLimit, "English", `document.documentElement.lang === 'en' && document.querySelector('h1')?.textContent === 'Tree'`)
	l.audit("in English")
	l.page.Eval(t, `void (window.old = true, setTimeout(() => location.reload()))`)
	l.page.Wait(t, waitLimit, "as it was left", `!window.old && document.querySelector('h1')?.textContent === 'Tree' && document.documentElement.dataset.theme === 'light'`)
	l.audit("loaded again")
}
