package web_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// admin is a reader who may do everything. It records the requests.
type admin struct {
	fabric *fabric
	mu     sync.Mutex
	made   []proto.Message
}

func (a *admin) Reader(*http.Request) *web.Reader {
	return &web.Reader{User: "alice", Fabric: a.fabric, Changes: a}
}

func (a *admin) Allowed(_ context.Context, all []web.Change) []web.Change { return all }

func (a *admin) Make(_ context.Context, c web.Change) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.made = append(a.made, c.Request)
	return nil
}

// take returns the requests since the last call.
func (a *admin) take() (made []proto.Message) {
	a.mu.Lock()
	defer a.mu.Unlock()
	made, a.made = a.made, nil
	return made
}

// TestChanges: a form becomes the request of the command, unless a value is wrong or another web site has sent it. A page
// that shows links gets them again soon.
func TestChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFabric()
		f.links = someLinks()
		who := &admin{fabric: f}
		s, err := web.New(web.Config{Fabric: f, Readers: who})
		if err != nil {
			t.Fatal(err)
		}
		go func() { _ = s.Run(t.Context()) }()
		synctest.Wait()
		go s.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), "GET", "/api/v1/watch?feed=links", nil))
		until := &timestamppb.Timestamp{}
		for _, c := range []struct {
			path, site string
			code       int
			want       proto.Message
		}{
			{"actions/retry?rollout=r1&group=hq/gd&reason=fixed", "", 200, &adminv1.SteerRolloutRequest{Id: "r1", Verb: "retry", Group: "hq/gd", Reason: "fixed"}},
			{"actions/skip?rollout=r1&group=hq/gd", "", 200, &adminv1.SteerRolloutRequest{Id: "r1", Verb: "skip", Group: "hq/gd"}},
			{"actions/abort?rollout=r1", "", 200, &adminv1.SteerRolloutRequest{Id: "r1", Verb: "abort"}},
			{"rollouts/r1/abort", "", 200, &adminv1.SteerRolloutRequest{Id: "r1", Verb: "abort"}},
			{"actions/settle?ref=a:1&keep=sha256:1f", "", 200, &adminv1.SettleConflictRequest{Ref: "a:1", Keep: "sha256:1f"}},
			{"actions/allow?ref=a:1+b:2", "", 200, &adminv1.AllowDeletionsRequest{Refs: []string{"a:1", "b:2"}}},
			{"actions/restore?ref=a:1", "", 200, &adminv1.RestoreDeletionsRequest{Refs: []string{"a:1"}}},
			{"actions/override?group=hq/gd&rate=2Mbps&for=2h", "", 200, &adminv1.OverrideRateRequest{Group: "hq/gd", Override: &catalogv1.RateOverride{Rate: 2e6, Until: until}}},
			{"actions/end-override?group=hq/gd", "", 200, &adminv1.OverrideRateRequest{Group: "hq/gd"}},
			{"actions/freeze?group=hq/gd&for=2h&reason=fair", "", 200, &adminv1.SetFreezeRequest{Group: "hq/gd", Reason: "fair", Until: until}},
			{"actions/thaw?group=hq/gd", "", 200, &adminv1.SetFreezeRequest{Group: "hq/gd", Thaw: true}},
			{"actions/override?group=hq/gd&for=2h", "", 400, nil},
			{"actions/override?group=hq/gd&rate=0&for=-1h", "", 400, nil},
			{"actions/unpublish?ref=a:1", "", 404, nil},
			{"actions/approve?rollout=r1", "same-site", 403, nil},
		} {
			synctest.Wait()
			asked := f.linkCalls
			until.Seconds = time.Now().Add(2 * time.Hour).Unix()
			w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/api/v1/"+c.path, nil)
			r.Header.Set("Sec-Fetch-Site", c.site)
			s.ServeHTTP(w, r)
			var want []proto.Message
			if c.want != nil {
				want = append(want, c.want)
			}
			if diff := cmp.Diff(want, who.take(), protocmp.Transform()); diff != "" || w.Code != c.code {
				t.Errorf("%s: %d %s\n%s", c.path, w.Code, w.Body, diff)
			}
			time.Sleep(6 * time.Second)
			synctest.Wait()
			if f.linkCalls != asked+len(want) {
				t.Errorf("%s: the links were asked for %d times", c.path, f.linkCalls-asked)
			}
		}
	})
}

// TestGlossary: no Chinese text has a word that the glossary rejects.
func TestGlossary(t *testing.T) {
	t.Parallel()
	var banned []string
	for _, row := range stored(t, "../../docs/reference/glossary.zh-CN.md", `(?m)^\|.+\|.+\| (\p{Han}.*) \|$`) {
		banned = append(banned, strings.Split(row[1], ", ")...)
	}
	files, err := filepath.Glob("assets/*.js")
	if err != nil || !slices.Contains(banned, "回退") {
		t.Fatal(err, banned)
	}
	for _, file := range files {
		for _, found := range stored(t, file, `[^"]*(`+strings.Join(banned, "|")+`)[^"]*`) {
			t.Errorf("%s: %q has %s; see docs/reference/glossary.zh-CN.md", file, found[0], found[1])
		}
		for _, pair := range stored(t, file, `(?m)^  \["[^"]*promot[^"]*", "([^"]*)"\]`) {
			if !strings.Contains(pair[1], "上线") && !strings.Contains(pair[1], "fanoutctl promote") {
				t.Errorf("%s: to promote is 上线 in %s", file, pair[0])
			}
		}
	}
}

// TestCommandsInText: the copy button of a command in a sentence copies the command alone.
func TestCommandsInText(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	for text, want := range map[string][]string{
		"run fanoutctl deletions restore a:1 to get it back, or fanoutctl deletions allow a:1 to delete it": {"fanoutctl deletions restore a:1", "fanoutctl deletions allow a:1"},
		"run fanoutctl promote a:1@sha256:1f --plan FILE, with the file":                                    {"fanoutctl promote a:1@sha256:1f --plan FILE"},
		"take them over with 'fanoutctl harbor cutover'":                                                    {"fanoutctl harbor cutover"},
		"请运行 fanoutctl thaw hq/gd，或在总部运行 fanoutctl why 查看":                                                  {"fanoutctl thaw hq/gd", "fanoutctl why"},
	} {
		if got := s.call(`(text) => require("parts.js").withCommands(text).filter((x) => x.name).map((x) => x.textContent)`, text); !slices.Equal(got, want) {
			t.Errorf("%s: %q", text, got)
		}
	}
}

// TestLinks_Total: the page adds up the links, and shows last month only if an agent knows it.
func TestLinks_Total(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	for _, lastMonth := range []bool{false, true} {
		parts := map[string]any{"links": map[string]any{"absent": []any{}}}
		for _, name := range []string{"hq/gd", "hq/hn"} {
			link := map[string]any{"group": name, "parent": "hq", "backlog": []any{}, "bitsPerSecond": 0, "bytesToday": 1 << 20, "bytesMonth": 3 << 30}
			if parts["l/"+name] = link; lastMonth && name == "hq/gd" {
				link["bytesLastMonth"], link["savedLastMonth"] = 7<<30, 9<<30
			}
		}
		text := strings.Join(s.call(`(feeds) => show(require("pages-links.js").linksPage, feeds)`, map[string]any{"links": parts}), " ")
		for want, there := range map[string]bool{"2 条链路": true, "6.0\u00a0GiB": true, "7.0\u00a0GiB": lastMonth, "节省 9.0": lastMonth, "不含 1 条": lastMonth} {
			if strings.Contains(text, want) != there {
				t.Errorf("%q is not %t in %s", want, there, text)
			}
		}
	}
}

// acting checks the buttons, the display names, and the lists, in a tree of 331 groups.
func acting(t *testing.T, b *browser.Browser) {
	const markup = "<img src=x>深圳"
	f := troubled()
	f.tree.Groups = f.tree.Groups[:331]
	f.tree.Groups[1].DisplayName, f.tree.Groups[2].DisplayName = "广东", markup
	city := f.tree.Groups[2].GetGroup()
	f.links.Links[2].Group = city
	f.rollouts[0].Groups[2].Phase, f.rollouts[0].Groups[2].Group = "failed", city
	site := f.where["shop/web:2.4.1"].Sites[0]
	site.State, site.Trouble = "held", &treev1.Trouble{Cause: "held-by-wave", Summary: "it waits for a wave of rollout waits; its content is there", Mend: "run fanoutctl rollout show waits"}
	f.rollouts[1].Items[0].Tag, f.rollouts[1].Items[0].SourceTag = "2.4.1", "rc7"
	for _, g := range f.tree.Groups[100:120] { // the last wave is too large to name its groups
		f.rollouts[0].Groups = append(f.rollouts[0].Groups, &catalogv1.RolloutGroup{Group: g.GetGroup(), Wave: 2, Phase: "pending"})
	}
	who := &admin{fabric: f}
	srv := serve(t, web.Config{Fabric: f, Readers: who})
	for _, v := range []browser.View{{Width: 1280, Height: 900, Language: "zh-CN"}, {Width: 390, Height: 844, Language: "en-US"}} {
		p := b.Open(t, srv.URL+"/", v)
		at := func(name, hash, shown string) {
			t.Helper()
			p.Go(t, hash)
			p.Wait(t, waitTimeout, name, shown+` && !document.querySelector('img')`)
			for _, w := range append(p.Audit(t), p.Wrong()...) {
				t.Errorf("%s: %s", name, w)
			}
			if *pictures != "" {
				if err := os.WriteFile(filepath.Join(*pictures, fmt.Sprintf("web-331-%s-%d.png", name, v.Width)), p.Screenshot(t), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		}
		set := func(selector, value string) {
			p.Eval(t, fmt.Sprintf(`{ const el = document.querySelector(%q); el.value = %q; for (const e of ['input', 'change']) el.dispatchEvent(new Event(e)); }`, selector, value))
		}
		open := func(verb string) { p.Eval(t, `document.querySelector('[data-verb=`+verb+`]').click()`) }
		sure := func(want string) {
			t.Helper()
			p.Click(t, "[data-sure]")
			p.Wait(t, waitTimeout, "the answer", `!document.querySelector('[data-sure]')`)
			p.Click(t, "[data-cancel]")
			p.Wait(t, waitTimeout, "the dialog is closed", `!document.querySelector('dialog')`)
			if made := who.take(); len(made) != 1 || !strings.Contains(fmt.Sprint(made[0]), want) {
				t.Errorf("want one request with %s: %v", want, made)
			}
		}
		at("tree", "/", pageSays("广东")+` && document.querySelector('.needs [data-verb=approve]') && [...document.querySelectorAll('nav a')].every((a) => a.getBoundingClientRect().right <= innerWidth)`)
		set("#tree-search", "深圳")
		p.Wait(t, waitTimeout, "a search for a display name", fmt.Sprintf(`document.querySelector('.card:not(.dim) .name')?.textContent === %q`, markup))
		at("group", "/group/"+city, pageSays(markup)+` && document.querySelector('[data-verb=freeze]')`)
		at("ref", "/ref/shop/web:2.4.1", `document.querySelector('td a[href="#/rollout/waits"]') && !document.body.innerText.includes('rollout show')`)
		at("rollouts", "/rollouts", pageSays("shop/web:stable (2.4.1)", "k3x9q2mzpa"))
		set("#order", "sort.waiting")
		p.Wait(t, waitTimeout, "sorted", `document.querySelector('.item-name').hash === '#/rollout/waits'`)
		set("#search", "WEB rc7")
		p.Wait(t, waitTimeout, "found", `document.querySelectorAll('.item').length === 1`)
		at("rollout", "/rollout/k3x9q2mzpa", pageSays(markup)+` && document.querySelector('[data-verb=retry]')`)
		open("retry")
		sure(city)
		open("skip")
		sure(`"skip"`)
		p.Eval(t, `document.querySelector('.wave summary').click()`)
		p.Eval(t, `window.drawn = document.querySelector('.wave details'); true`)
		at("large-wave", "/rollout/k3x9q2mzpa", `!window.drawn.isConnected && document.querySelector('.wave details')?.open`)
		p.Eval(t, `document.querySelector('.wave details [data-verb=skip]').click()`)
		sure("hq/guangdong/foshan")
		open("abort")
		sure(`"abort"`)
		at("conflicts", "/conflicts", `document.querySelectorAll('[data-verb]').length === 4`)
		open("settle")
		sure("sha256:3f9a")
		at("links", "/links", pageSays(markup))
		set("#search", "深圳")
		p.Wait(t, waitTimeout, "found", `document.querySelector('tbody').rows.length === 1`)
		at("link", "/link/"+city, `document.querySelector('[data-verb=end-override]')`)
		open("override")
		set("[name=rate]", "5Mbps")
		at("override", "/link/"+city, fmt.Sprintf(`document.querySelector('dialog').innerText.includes(%q)`, markup))
		sure("5000000")

		at("waits", "/rollout/waits", `document.querySelector('.steering [data-verb=approve]')`)
		open("approve")
		f.change(func() { f.rollouts[1].Wave = 3 - f.rollouts[1].GetWave() })
		p.Wait(t, waitTimeout, "the question is withdrawn when the next gate waits", `document.querySelector('dialog') && !document.querySelector('[data-sure]')`)
		p.Close()
	}
}
