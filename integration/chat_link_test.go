package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/auth/login/logintest"
	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/view"
)

const chatLinkSettings = `apiVersion: fanout/v1
kind: Access
metadata: {name: default}
spec:
  bindings:
  - {role: admin, users: [alice]}
  - {role: approver, teams: [release]}
---
apiVersion: fanout/v1
kind: Plan
metadata: {name: gated}
spec:
  waves:
  - {name: all, groups: ['**'], gates: {before: [{approval: {}}]}}
`

// TestChatLink_Long: an approver follows the link of a chat message on a phone, logs in, and is at the rollout.
func TestChatLink_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	b := browser.Start(t)
	issue := newAuthority(t)
	issuer := logintest.New(t)
	issuer.Person(time.Hour, "carol@example.com", "release")

	var lastMessage atomic.Value
	chat := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var body struct{ Text string }
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			t.Error(err)
		}
		lastMessage.Store(body.Text)
	}))
	t.Cleanup(chat.Close)

	configure := func(s *site) {
		s.extra += fmt.Sprintf("http:\n  listen: %s\n  pageURL: http://%[1]s\n", s.http)
		s.extra += fmt.Sprintf("oidc: {issuer: %q, clientID: %s}\n", issuer.URL, logintest.ClientID)
		s.extra += fmt.Sprintf("notify: [{url: %q, format: slack}]\n", chat.URL)
	}
	certificate := tlsConfig(issue("--group", "hq", "--site", "hq-a"))
	hq := start(t, spec{name: "hq-a", group: "hq", extra: certificate, laid: configure})["hq-a"]

	alice := userFlags(issue("--user", "alice"))
	ctl := func(doc any, args ...string) error {
		out, errs, code := hq.ctlWithStderr(slices.Concat(alice, args, []string{"-o", "json"})...)
		if code != 0 {
			return errors.New(string(errs))
		}
		return json.Unmarshal(out, doc)
	}
	file := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(file, []byte(chatLinkSettings), 0o600); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the settings apply", func() error { return ctl(new(any), "apply", "-f", file) })

	push(t, hq, "app/web:1", image(t, 1<<10, 1))
	var rollout view.Rollout
	eventually(t, "the rollout starts", func() error {
		return ctl(&rollout, "promote", "app/web:1", "--as", "live", "--plan", "gated", "--yes")
	})

	place := "#/rollout/" + rollout.ID
	link := "http://" + hq.http + "/" + place
	eventually(t, "the chat has a link to the rollout", func() error {
		if text, _ := lastMessage.Load().(string); !strings.HasSuffix(text, "\n"+link) {
			return fmt.Errorf("its last message is %q", text)
		}
		return nil
	})

	page := b.Open(t, link, browser.View{Width: 390, Height: 844})
	page.Wait(t, waitLimit, "she has to log in", `document.querySelector('main a[href="/login"]')`)
	page.Click(t, `main a[href="/login"]`)
	page.Wait(t, waitLimit, "she can approve the rollout",
		fmt.Sprintf(`location.hash === %q && document.querySelector('main [data-verb=approve]')`, place))
}
