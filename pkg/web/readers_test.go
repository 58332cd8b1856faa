package web_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// reading has one reader at a time.
type reading struct {
	mu     sync.Mutex
	who    *web.Reader
	fabric *fabric
	verbs  []string
	done   []string
}

func (r *reading) is(user string, verbs ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.verbs, r.who = verbs, nil
	if user != "" {
		r.who = &web.Reader{User: user, Sees: user, Fabric: r.fabric, Steering: r}
	}
}

func (r *reading) Reader(*http.Request) *web.Reader {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.who
}

func (r *reading) Verbs(context.Context, string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.verbs
}

func (r *reading) Steer(_ context.Context, id, verb string) (*adminv1.SteerRolloutResponse, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.done = append(r.done, verb+" "+id)
	if verb == "pause" {
		return nil, status.Error(codes.FailedPrecondition, "the rollout has ended")
	}
	r.fabric.change(func() { r.fabric.rollouts[0].Phase = "soaking" })
	return &adminv1.SteerRolloutResponse{Rollout: &catalogv1.Rollout{Phase: "soaking"}}, nil
}

// TestPage_Readers_Long: an approver has buttons, which ask before they act, and show the answer. A viewer has none. Who is
// not logged in sees only where to do that.
func TestPage_Readers_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("needs a browser")
	}
	waiting := aRollout()
	waiting.Phase = "awaiting-approval"
	waiting.Items[0].SupersededBy = "r2"
	f := newFabric()
	f.tree.Groups = append(f.tree.Groups, group("hq", member("hq-a", "synced")))
	f.rollouts = append(f.rollouts, waiting)
	who := &reading{fabric: f}
	srv := serve(t, web.Config{Fabric: f, Readers: who, Tick: 100 * time.Millisecond})
	b := browser.Start(t)
	open := func(language string) *browser.Page {
		return b.Open(t, srv.URL+"/#/rollout/"+waiting.GetId(), browser.View{Width: 1280, Height: 900, Language: language})
	}
	fine := func(p *browser.Page) {
		t.Helper()
		for _, w := range append(p.Audit(t), p.Wrong()...) {
			t.Error(w)
		}
		p.Close()
	}

	p := open("")
	p.Wait(t, waitTimeout, "where to log in", `document.querySelector('main a[href="/login"]') && !document.querySelector('nav')`)
	fine(p)

	who.is("oidc:eve@example.com")
	p = open("")
	p.Wait(t, waitTimeout, "a viewer sees the rollout, and her name", pageSays("Waves", "oidc:eve@example.com", "Log out"))
	p.Wait(t, waitTimeout, "and has no buttons", `!document.querySelector('[data-verb]')`)
	fine(p)

	who.is("oidc:carol@example.com", "approve", "reject", "pause", "resume", "rollback")
	p = open("")
	p.Wait(t, waitTimeout, "the buttons that fit", `[...document.querySelectorAll('[data-verb]')].map((b) => b.dataset.verb).join() === 'approve,pause,reject,rollback'`)
	p.Click(t, "[data-verb=rollback]")
	p.Wait(t, waitTimeout, "it names what stays", pageSays("Groups that have rollout r2 keep its "+waiting.Items[0].Repository+":"))
	p.Click(t, "[data-cancel]")
	p.Wait(t, waitTimeout, "it is cancelled", `!document.querySelector('dialog')`)
	p.Click(t, "[data-verb=pause]")
	p.Wait(t, waitTimeout, "it asks first", pageSays("Pause rollout shop/web:stable (2.4.1)?"))
	p.Click(t, "[data-cancel]")
	p.Wait(t, waitTimeout, "it is cancelled", `!document.querySelector('dialog')`)
	p.Click(t, "[data-verb=approve]")
	p.Wait(t, waitTimeout, "it asks first", pageSays("Approve wave provinces of rollout shop/web:stable", "What the waves have shown"))
	p.Click(t, "[data-sure=approve]")
	p.Wait(t, waitTimeout, "the answer, and the next buttons", pageSays("Approve: done.")+` && !document.querySelector('[data-verb=approve]')`)
	fine(p)
	if len(who.done) != 1 || who.done[0] != "approve "+waiting.GetId() {
		t.Errorf("it did %q", who.done)
	}

	p = open("zh-CN")
	p.Wait(t, waitTimeout, "in Chinese", `document.querySelector('[data-verb=pause]')?.textContent === '暂停'`)
	p.Click(t, "[data-verb=pause]")
	p.Wait(t, waitTimeout, "it asks", `document.querySelector('[data-sure=pause]')`)
	p.Click(t, "[data-sure=pause]")
	p.Wait(t, waitTimeout, "the refusal", pageSays("暂停失败：原文：“the rollout has ended”"))
	who.is("")
	p.Wait(t, waitTimeout, "her login has ended", `document.querySelector('main a[href="/login"]')`)
	p.Close()
}

// pageSays returns an expression: whether the page has all these texts.
func pageSays(texts ...string) string {
	var all []string
	for _, text := range texts {
		all = append(all, fmt.Sprintf("document.body.innerText.includes(%q)", text))
	}
	return strings.Join(all, " && ")
}
