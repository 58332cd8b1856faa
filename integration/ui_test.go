package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/view"
)

const (
	uiName     = "<img src=x>广东"
	uiSettings = `apiVersion: fanout/v1
kind: Access
metadata: {name: default}
spec:
  bindings:
  - {role: admin, users: [alice, carol]}
  - {role: viewer, users: [eve]}
  - {role: operator, users: [bob], groups: ["hq/gd/**"]}
---
apiVersion: fanout/v1
kind: Group
metadata: {name: gd}
spec: {groups: [hq/gd], displayName: "` + uiName + `"}
---
apiVersion: fanout/v1
kind: Plan
metadata: {name: gated}
spec:
  waves:
  - {name: all, groups: ['**'], gates: {before: [{approval: {}}]}}
`
)

// TestUI_Long: a person approves, rolls back, skips and aborts through "fanoutctl ui", in their own name. A viewer
// can't, and neither can a page from another origin. A regional operator gets their region.
func TestUI_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	b, issue := browser.Start(t), newAuthority(t)
	sites := start(t, spec{name: "hq-a", group: "hq", extra: tlsConfig(issue("--group", "hq", "--site", "hq-a"))},
		spec{name: "gd-a", group: "hq/gd", extra: tlsConfig(issue("--group", "hq/gd", "--site", "gd-a"))})
	hq, alice := sites["hq-a"], userFlags(issue("--user", "alice"))
	ctl := func(doc any, args ...string) error {
		out, errs, code := hq.ctlWithStderr(slices.Concat(alice, args, []string{"-o", "json"})...)
		if code != 0 {
			return errors.New(string(errs))
		}
		return json.Unmarshal(out, doc)
	}
	file := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(file, []byte(uiSettings), 0o600); err != nil {
		t.Fatal(err)
	}
	waitServes(t, sites["gd-a"], "app/web:1", push(t, hq, "app/web:1", image(t, 1<<10, 1)))
	eventually(t, "the settings apply", func() error { return ctl(new(any), "apply", "-f", file) })
	var rollout view.Rollout
	if err := ctl(&rollout, "promote", "app/web:1", "--as", "live", "--plan", "gated", "--yes"); err != nil {
		t.Fatal(err)
	}
	open := func(user string) (webLook, string) {
		address := hq.startUI(userFlags(issue("--user", user)))
		l := webLook{t, b.Open(t, address, screens[0].View), user}
		l.page.Wait(t, waitLimit, "the display name is text, and the secret has left the address", reads(uiName)+` && !document.querySelector('img') && !location.hash`)
		return l, address
	}
	click := func(l webLook, selector string) {
		t.Helper()
		l.page.Wait(t, waitLimit, selector, fmt.Sprintf(`(document.querySelector(%q)?.click(), document.querySelector(%[1]q))`, selector))
	}
	act := func(l webLook, verb, done string) {
		t.Helper()
		click(l, "[data-verb="+verb+"]")
		l.audit("the question")
		l.page.Click(t, "[data-sure]")
		l.page.Wait(t, waitLimit, done, fmt.Sprintf(`document.querySelector('dialog').innerText.includes(%q)`, done))
		l.page.Click(t, "[data-cancel]")
	}
	const api = `fetch('/api/v1/actions%s?rollout=%s', {method: %q, headers: {'Fanout-Key': localStorage.getItem('fanout.key')}}).then((r) => r.text())`

	eve, _ := open("eve")
	eve.at("/rollout/"+rollout.ID, "it waits", reads("Waiting for an approver", "fanoutctl rollout approve"))
	if got := browser.Value[string](t, eve.page, fmt.Sprintf(api, "", rollout.ID, "GET")); !strings.Contains(got, `"actions":[]`) {
		t.Errorf("a viewer has buttons: %s", got)
	}
	if got := browser.Value[string](t, eve.page, fmt.Sprintf(api, "/approve", rollout.ID, "POST")); !strings.Contains(got, "PermissionDenied") {
		t.Errorf("a viewer approves: %s", got)
	}
	eve.page.Close()

	// The other origin does not get the key, and it would be refused with it, too.
	carol, address := open("carol")
	key := browser.Value[string](t, carol.page, `localStorage.getItem('fanout.key')`)
	carol.page.Close()
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(r.Cookies()) > 0 {
			t.Errorf("another port gets cookies: %v", r.Cookies())
		}
		_, _ = io.WriteString(w, "<!doctype html><title>other</title>")
	}))
	defer other.Close()
	origin, _, _ := strings.Cut(address, "/#")
	p := b.Open(t, other.URL, screens[0].View)
	if got := browser.Value[string](t, p, fmt.Sprintf(`Promise.allSettled([
		fetch(%[1]q, {method: 'POST', mode: 'no-cors', credentials: 'include'}),
		fetch(%[1]q, {method: 'POST', headers: {'Fanout-Key': %[2]q}}),
		fetch(%[3]q).then((r) => r.ok),
	]).then((all) => [all[1].status, all[2].status, localStorage.length].join())`,
		origin+"/api/v1/actions/approve?rollout="+rollout.ID, key, origin+"/api/v1/watch?feed=tree&key="+key)); got != "rejected,rejected,0" {
		t.Errorf("another origin: %s", got)
	}
	p.Close()

	carol.page = b.Open(t, origin+"/#/rollout/"+rollout.ID, screens[0].View) // another tab of the same browser
	act(carol, "approve", "Approve: done.")
	carol.page.Wait(t, waitLimit, "the rollout succeeds", `document.querySelector('.headline .state').innerText === 'succeeded'`)
	act(carol, "rollback", "Roll back: done.")
	carol.page.Wait(t, waitLimit, "it is rolled back", `document.querySelector('.headline .state').innerText === 'rolled back'`)

	waitServes(t, sites["gd-a"], "app/web:2", push(t, hq, "app/web:2", image(t, 1<<10, 2)))
	if err := ctl(&rollout, "promote", "app/web:2", "--as", "next", "--plan", "gated", "--yes"); err != nil {
		t.Fatal(err)
	}
	carol.at("/rollout/"+rollout.ID, "the second rollout waits", reads(rollout.ID, "Waiting for an approver"))
	act(carol, "skip", "Skip: done.")
	carol.page.Wait(t, waitLimit, "the group is skipped", `document.querySelector('.groupchips').innerText.includes('skipped')`)
	act(carol, "abort", "Abort: done.")
	carol.page.Wait(t, waitLimit, "it is aborted", `document.querySelector('.headline .state').innerText === 'aborted'`)

	carol.page.Eval(t, fmt.Sprintf(`void (localStorage.clear(), setTimeout(() => { location.href = %q; }))`, address)) // like another browser
	carol.page.Wait(t, waitLimit, "the address works only once", `document.querySelector('main')?.innerText.includes('This browser is not admitted')`)
	carol.page.Close()

	bob, _ := open("bob")
	bob.page.Go(t, "/link/hq/gd")
	click(bob, "[data-verb=override]")
	bob.page.Eval(t, `void (document.querySelector('[name=rate]').value = '5Mbps')`)
	bob.page.Click(t, "[data-sure]")
	bob.page.Wait(t, waitLimit, "the override applies", `document.querySelector('[data-verb=end-override]') && !document.querySelector('[data-sure]')`)

	var log view.Calls
	if err := ctl(&log, "audit"); err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, c := range log.Calls {
		if c.Site == "hq-a" && c.User != "alice" {
			got = append(got, c.User+" "+c.Action+" "+c.Result)
		}
	}
	slices.Sort(got)
	want := []string{"bob OverrideRate done", "carol SteerRollout abort done", "carol SteerRollout approve done",
		"carol SteerRollout rollback done", "carol SteerRollout skip done", "eve SteerRollout approve denied"}
	if !slices.Equal(got, want) {
		t.Errorf("the audit log has %q, want %q", got, want)
	}

	hq.stop()
	took := bob.page.Wait(t, waitLimit, "the page has lost its agent",
		`document.querySelector('.status .bad') && document.querySelector('#notices').innerText.includes("The agent doesn't respond")`)
	t.Logf("the page noticed the loss of its agent after %s", took)
}
