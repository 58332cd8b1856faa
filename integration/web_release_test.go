package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/fanout-io/fanout/internal/auth/login/logintest"
	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/view"
)

const (
	webReleaseSettings = `apiVersion: fanout/v1
kind: Access
metadata: {name: default}
spec:
  bindings:
  - {role: admin, users: [alice]}
  - {role: publisher, users: ["oidc:pat@example.com", carol], repositories: ["shop/**"]}
  - {role: approver, users: ["oidc:pat@example.com", carol]}
---
apiVersion: fanout/v1
kind: Policy
metadata: {name: shop}
spec: {repositories: ["shop/**"], delivery: staged, require: [signed]}
---
apiVersion: fanout/v1
kind: Plan
metadata: {name: canary}
spec:
  waves:
  - {name: canary, groups: [hq/guangdong], soak: 1s}
  - {name: rest, groups: ['**'], gates: {before: [{approval: {}}]}}
`
	webReleaseCommit = "9fceb02d0ae598e95dc970b74767f19372d61af8"
	webReleaseSource = "https://git.example.com/shop/web"
	webReleaseTitle  = "shop/web:live 2.4.1 → 2.5.0"

	hostileCommit = `<img src=x onerror="document.title='broken'">`
	hostileSource = "javascript:alert(1)//https://git.example.com/"

	// countStarts makes the page count its requests to start a rollout, and lose the answers to some of them.
	countStarts = `{
		const send = window.fetch;
		window.starts = 0;
		window.fetch = async (path, options) => {
			const number = String(path).endsWith('/promote') ? ++window.starts : Infinity;
			const answer = await send(path, options);
			if (number <= %d) throw new TypeError('the connection was lost');
			return answer;
		};
	}; true`
)

// webRelease is a headquarters with logins, a verifier and a province, at which shop/web:2.4.1 is live.
type webRelease struct {
	t      *testing.T
	hq, gd *site
	issue  func(...string) string
	issuer *logintest.Issuer
	admin  []string
	// live is the digest of shop/web:2.4.1.
	live string
}

func startWebRelease(t *testing.T) *webRelease {
	r := &webRelease{t: t, issue: newAuthority(t), issuer: logintest.New(t)}
	atHeadquarters := tlsConfig(r.issue("--group", "hq", "--site", "hq-a")) +
		fmt.Sprintf("oidc: {issuer: %q, clientID: %s}\n", r.issuer.URL, logintest.ClientID) +
		"verifiers: [{name: signed, command: [/bin/true]}]\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: atHeadquarters},
		spec{name: "gd-a", group: "hq/guangdong", extra: tlsConfig(r.issue("--group", "hq/guangdong", "--site", "gd-a"))})
	r.hq = sites["hq-a"]
	r.gd = sites["gd-a"]
	r.admin = userFlags(r.issue("--user", "alice"))

	waitServes(t, r.gd, "base/os:12", push(t, r.hq, "base/os:12", image(t, 1<<10, 1)))
	file := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(file, []byte(webReleaseSettings), 0o600); err != nil {
		t.Fatal(err)
	}
	r.ctl(new(any), "apply", "-f", file)

	r.live = r.stage("shop/web:2.4.1", image(t, 1<<10, 1))
	r.ctl(new(any), "promote", "shop/web:2.4.1", "--as", "live", "--yes", "--wait")
	return r
}

// ctl runs a command as an admin until it succeeds, and decodes its output.
func (r *webRelease) ctl(doc any, args ...string) {
	r.t.Helper()
	eventually(r.t, strings.Join(args, " "), func() error {
		out, errs, code := r.hq.ctlWithStderr(slices.Concat(r.admin, args, []string{"-o", "json"})...)
		if code != 0 {
			return errors.New(string(errs))
		}
		return json.Unmarshal(out, doc)
	})
}

// stage pushes an image, waits until all sites have its content, and returns its digest.
func (r *webRelease) stage(ref string, img ggcr.Image) string {
	r.t.Helper()
	digest := push(r.t, r.hq, ref, img)
	r.ctl(new(any), "publish", ref, "--wait", "--staged")
	return digest
}

// requireRollouts fails the test unless there are so many rollouts, and the newest one brings a digest. It returns
// the ID of that rollout.
func (r *webRelease) requireRollouts(count int, digest string) string {
	r.t.Helper()
	var list view.Rollouts
	r.ctl(&list, "rollout", "list")
	if len(list.Rollouts) != count || list.Rollouts[0].Refs[0].Digest != digest {
		r.t.Fatalf("want %d rollouts, the newest of %s, but got %+v", count, digest, list.Rollouts)
	}
	return list.Rollouts[0].ID
}

// imageFrom returns an image with the annotations of its commit and its source.
func imageFrom(t *testing.T, commit, source string) ggcr.Image {
	annotations := map[string]string{
		"org.opencontainers.image.revision": commit,
		"org.opencontainers.image.source":   source,
	}
	return mutate.Annotations(image(t, 1<<10, 1), annotations).(ggcr.Image)
}

// waitDialog waits until the open dialog has some texts, and audits the page.
func (l webLook) waitDialog(what string, texts ...string) {
	l.t.Helper()
	l.page.Wait(l.t, waitLimit, what, strings.Replace(reads(texts...), "querySelector('main')", "querySelector('dialog')?", 1))
	l.audit(what)
	if !browser.Value[bool](l.t, l.page, `((d) => d.scrollWidth <= d.clientWidth)(document.querySelector('dialog'))`) {
		l.t.Errorf("%s: the dialog is too narrow for its content", what)
	}
}

// press waits for a button, and presses it with the keyboard.
func (l webLook) press(selector string) {
	l.t.Helper()
	hasFocus := fmt.Sprintf(`(document.querySelector(%q)?.focus(), document.activeElement.matches(%[1]q))`, selector)
	l.page.Wait(l.t, waitLimit, selector+" takes the focus", hasFocus)
	l.page.Key(l.t, "\r")
}

// choose selects an option in the dialog.
func (l webLook) choose(name, value string) {
	l.t.Helper()
	l.page.Eval(l.t, fmt.Sprintf(`void (document.querySelector('dialog [name=%s]').value = %q)`, name, value))
}

// TestWebRelease_Long takes a release through the page. A publisher starts it at the agent's own page, after a login. A
// second person approves it and rolls it back through "fanoutctl ui", on a phone, in Chinese and in the dark.
func TestWebRelease_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	b := browser.Start(t)
	r := startWebRelease(t)

	good := imageFrom(t, webReleaseCommit, webReleaseSource)
	digest := r.stage("shop/web:2.5.0", good)

	r.issuer.Person(time.Hour, "pat@example.com")
	pat := webLook{t, b.Open(t, "http://"+r.hq.http+"/login", screens[0].View), "pat"}
	pat.page.Wait(t, waitLimit, "pat is logged in", `document.body.innerText.includes('pat@example.com')`)
	pat.page.Wrong() // The login has led to another host.
	id, hostile := r.promoteByKeyboard(pat, digest)

	carol := webLook{t, b.Open(t, r.hq.startUI(userFlags(r.issue("--user", "carol"))), screens[1].View), "carol"}
	carol.page.Wait(t, waitLimit, "the front page names the rollout", reads(webReleaseTitle))
	r.approveAndRollBack(carol, id, digest)

	// The image that was rolled back is marked, and needs a second confirmation.
	r.stage("shop/web:2.5.1", good)
	pat.at("/images", "the version is marked", reads("rolled back"))
	pat.at("/ref/shop/web:2.5.1", "the button", `document.querySelector('[data-release]')`)
	pat.press("[data-release]")
	pat.press("[data-preview]")
	pat.waitDialog("the warning", "2.5.1", "this image was rolled back")
	if browser.Value[bool](t, pat.page, `document.querySelector('dialog form').checkValidity()`) {
		t.Error("an image that was rolled back can be started without a further confirmation")
	}

	r.promoteHostileImage(carol, hostile)
	r.requireAuditLog(
		"carol StartRollout done", "carol StartRollout dry-run done",
		"carol SteerRollout approve done", "carol SteerRollout rollback done",
		"oidc:pat@example.com StartRollout done", "oidc:pat@example.com StartRollout dry-run done",
	)
}

// promoteByKeyboard promotes shop/web:2.5.0 from the list of images. After the preview, somebody pushes a hostile image
// to that tag, and the first answer to the start gets lost. It returns the rollout's ID and the hostile image's digest.
func (r *webRelease) promoteByKeyboard(pat webLook, digest string) (id, hostile string) {
	t := r.t
	const onlyForShop = `document.querySelector('[data-release="shop/web"]') && !document.querySelector('[data-release="base/os"]')`
	pat.at("/images", "the staged version is marked", reads("1 staged", "2 of 2 ready", "promoted")+" && "+onlyForShop)
	pat.screenshot("release-images")

	pat.press("[data-release]")
	pat.waitDialog("the choices", "Tag to move")
	const choices = `[document.activeElement.name, ...new FormData(document.querySelector('dialog form')).values()].join()`
	if got := browser.Value[string](t, pat.page, choices); got != "version,2.5.0,live," {
		t.Errorf("the focus and the suggestions are %q", got)
	}

	// The keys pass the tag and its suggestion, and select the plan by its first letter.
	pat.page.Key(t, "\t\t\tc")
	pat.screenshot("release-choose")
	pat.page.Key(t, "\t\r")
	pat.waitDialog("the preview", webReleaseTitle, webReleaseCommit, "admitted by signed", "plan canary", "shop/web:2.5.0@"+digest)
	pat.screenshot("release-preview")

	hostile = r.stage("shop/web:2.5.0", imageFrom(t, hostileCommit, hostileSource+strings.Repeat("x", 5000)))
	pat.page.Eval(t, fmt.Sprintf(countStarts, 1))
	pat.press("[data-sure]")
	pat.waitDialog("the answer is lost", "The start was not confirmed")
	pat.page.Key(t, "\r")
	pat.waitDialog("the retry succeeds", "The rollout has started")
	id = r.requireRollouts(2, digest)

	pat.page.Key(t, "\r")
	const notForStarter = `document.querySelector('[data-verb=reject]') && !document.querySelector('[data-verb=approve]')`
	pat.page.Wait(t, waitLimit, "it waits for another person", reads(id, "Waiting for an approver")+" && "+notForStarter)
	if got := browser.Value[string](t, pat.page, `document.title`); got != webReleaseTitle+" · fanout" {
		t.Errorf("the browser's title is %q", got)
	}
	pat.audit("the rollout")
	pat.screenshot("release-waiting")
	return id, hostile
}

func (r *webRelease) approveAndRollBack(carol webLook, id, digest string) {
	t := r.t
	const looks = `document.querySelectorAll('main .primary').length === 1 && document.querySelectorAll('main .danger').length === 3`
	carol.at("/rollout/"+id, "one safe and three destructive buttons", reads(webReleaseTitle, webReleaseCommit)+" && "+looks)
	carol.screenshot("release-approver")

	carol.press(".primary[data-verb=approve]")
	carol.waitDialog("what the approver sees", webReleaseTitle, webReleaseCommit, "已由 signed 放行", "canary", "已观察")
	if got := browser.Value[string](t, carol.page, `document.querySelector('dialog a').href`); got != webReleaseSource {
		t.Errorf("the source links to %q", got)
	}
	carol.screenshot("release-approve")
	carol.page.Click(t, "[data-sure]")
	carol.waitDialog("the approval", "批准成功")
	carol.page.Click(t, "[data-cancel]")
	waitServes(t, r.hq, "shop/web:live", digest)
	carol.page.Wait(t, waitLimit, "the rollout succeeds", `document.querySelector('.headline .state.good')`)

	carol.press(".danger[data-verb=rollback]")
	carol.waitDialog("the question", webReleaseTitle)
	carol.screenshot("release-rollback")
	carol.page.Click(t, ".danger[data-sure]")
	carol.waitDialog("the rollback", "回滚成功")
	carol.page.Click(t, "[data-cancel]")
	waitServes(t, r.gd, "shop/web:live", r.live)
	carol.page.Wait(t, waitLimit, "the rollback ends", `document.querySelector('.headline .state').innerText === '已回滚'`)
}

// promoteHostileImage starts a rollout from the page of shop/web:live, with a double click. The annotations of its image
// stay text.
func (r *webRelease) promoteHostileImage(carol webLook, digest string) {
	t := r.t
	const isText = `!document.querySelector('img, .changes a') && document.querySelector('.changes').innerText.length < 500`

	carol.at("/ref/shop/web:live", "the button", `document.querySelector('[data-release]')`)
	carol.press("[data-release]")
	carol.waitDialog("the choices", "要更新的标签")
	carol.choose("version", "2.5.0")
	carol.choose("plan", "canary")
	carol.page.Eval(t, fmt.Sprintf(countStarts, 0))
	carol.page.DoubleClick(t, "[data-preview]")
	carol.waitDialog("the preview", hostileCommit, hostileSource)
	carol.page.Wait(t, waitLimit, "the preview has only text", isText)
	carol.screenshot("release-hostile")

	carol.page.DoubleClick(t, "[data-sure]")
	carol.waitDialog("the start", "上线已开始")
	if starts := browser.Value[int](t, carol.page, `window.starts`); starts != 1 {
		t.Errorf("a double click has sent %d requests", starts)
	}

	id := r.requireRollouts(3, digest)
	carol.page.Click(t, "dialog a")
	carol.page.Wait(t, waitLimit, "the rollout's page has only text", reads(id, hostileCommit, hostileSource)+" && "+isText)
	carol.audit("the hostile image")

	var shown view.Rollout
	r.ctl(&shown, "rollout", "show", id)
	if len(shown.Versions) != 1 || shown.Versions[0].To.Revision != hostileCommit {
		t.Errorf("rollout show has the versions %+v", shown.Versions)
	}
}

// requireAuditLog compares the different calls of everybody except the admin with a sorted list.
func (r *webRelease) requireAuditLog(want ...string) {
	r.t.Helper()
	var log view.Calls
	r.ctl(&log, "audit")

	var got []string
	for _, c := range log.Calls {
		if c.Site == "hq-a" && c.User != "alice" {
			got = append(got, c.User+" "+c.Action+" "+c.Result)
		}
	}
	slices.Sort(got)
	if got = slices.Compact(got); !slices.Equal(got, want) {
		r.t.Errorf("the audit log has %q, want %q", got, want)
	}
}
