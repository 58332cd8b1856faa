package browser_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/browser"
)

// faults is a page with every problem that the audit finds.
const faults = `<!doctype html><html><head><title></title></head><body>
<p style="color: #999; background: #fff">pale words</p><p style="font-size: 9px">small words</p>
<button></button><svg width="20" height="20"></svg><div style="width: 3000px">wide</div><table><tr><th>heading</th></tr></table>
<svg role="img" aria-label="x"><g class="glyph" style="color: #eee"><path d="M0 0h20v20z" fill="currentColor"/></g></svg>
<i id="a"></i><i id="a"></i>
<script>console.error("an error"); fetch("/missing"); fetch("http://elsewhere.invalid/x").catch(() => {}); setTimeout(() => { throw new Error("thrown") })</script>
</body></html>`

// sound is a page without problems.
const sound = `<!doctype html><html lang="en"><head><title>sound</title><link rel="icon" href="data:,"></head><body style="background: #fff"><main><h1>Words</h1><button aria-label="go">x</button><p style="color: #555">plain</p></main></body></html>`

// TestAudit_Long: all problems are found, and none on a page without problems.
func TestAudit_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	b := browser.Start(t)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		switch r.URL.Path {
		case "/":
			_, _ = io.WriteString(w, faults)
		case "/sound":
			_, _ = io.WriteString(w, sound)
		default:
			http.NotFound(w, r)
		}
	}))
	defer srv.Close()
	p := b.Open(t, srv.URL+"/", browser.View{Width: 1280, Height: 800})
	p.Wait(t, 10*time.Second, "the page", "document.readyState === 'complete'")
	found := strings.Join(p.Audit(t), "\n")
	for _, want := range []string{"contrast 2.85: p \"pale words\"", "font size 9px", "no name: button",
		"an image without a description", "the page is 3", "a table heading without a scope",
		"contrast of a shape", "two elements with the ID a", "no language", "no title",
		"0 main elements, 0 headings"} {
		if !strings.Contains(found, want) {
			t.Errorf("%q is not found:\n%s", want, found)
		}
	}
	missing := []string{"console: error: \"an error\"", "status 404",
		"a request to another host: http://elsewhere.invalid/x", "exception: Uncaught Error: thrown"}
	var wrong string
	deadline := time.Now().Add(10 * time.Second)
	for len(missing) > 0 && time.Now().Before(deadline) {
		wrong += strings.Join(p.Wrong(), "\n") + "\n"
		for len(missing) > 0 && strings.Contains(wrong, missing[0]) {
			missing = missing[1:]
		}
		p.Eval(t, "new Promise((done) => setTimeout(done, 20))")
	}
	if len(missing) > 0 {
		t.Errorf("%q is not recorded:\n%s", missing, wrong)
	}
	p.Close()
	p = b.Open(t, srv.URL+"/sound", browser.View{Width: 390, Height: 800})
	p.Wait(t, 10*time.Second, "the page", "document.readyState === 'complete'")
	if w := append(p.Audit(t), p.Wrong()...); len(w) > 0 {
		t.Errorf("a page without problems: %q", w)
	}
}
