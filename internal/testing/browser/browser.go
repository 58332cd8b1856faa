// Package browser opens web pages in Chromium for tests. It records errors of a page (exceptions, console
// errors, requests that fail or go to another host), and audits its accessibility: contrast of text, names of
// controls, landmarks, widths.
//
// It needs Debian's chromium, or another binary called chromium, chromium-browser or google-chrome. Without
// one the test is skipped with a message. A Page may be used by one goroutine at a time.
package browser

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
)

// timeout bounds every wait for the browser.
const timeout = 60 * time.Second

//go:embed audit.js
var audit string

// Browser is a process of Chromium.
type Browser struct {
	ctx context.Context
}

// View defines the size, colour scheme and language of a page.
type View struct {
	Width, Height int64
	Dark          bool
	Language      string // default en-US
	Zone          string // such as Asia/Shanghai; default: the machine's
}

// Page is a tab. It records all errors from the start.
type Page struct {
	ctx  context.Context
	stop context.CancelFunc
	host string

	mu      sync.Mutex
	wrong   []string
	pending map[network.RequestID]string
}

// Start starts Chromium, which ends with the test.
func Start(t testing.TB) *Browser {
	t.Helper()
	bin := ""
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if p, err := exec.LookPath(name); err == nil {
			bin = p
			break
		}
	}
	if bin == "" {
		t.Skip("no chromium found, so the web page is not tested; install Debian's package chromium")
	}
	// Allow requests only to this machine, and disable Chromium's own.
	opts := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(bin), chromedp.DisableGPU,
		chromedp.UserDataDir(t.TempDir()), chromedp.Flag("disable-component-update", true),
		chromedp.Flag("no-proxy-server", true), chromedp.Flag("host-resolver-rules",
			"MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"), chromedp.Flag("font-render-hinting", "none"))
	if os.Geteuid() == 0 {
		opts = append(opts, chromedp.NoSandbox) // Chromium does not run as root with its sandbox
	}
	actx, stop := chromedp.NewExecAllocator(context.Background(), opts...)
	ctx, end := chromedp.NewContext(actx)
	t.Cleanup(func() { _ = chromedp.Cancel(ctx); end(); stop() })
	if err := chromedp.Do(ctx); err != nil {
		t.Fatalf("starting %s: %v", bin, err)
	}
	return &Browser{ctx: ctx}
}

// Open opens an address in a new tab, which is closed at the end of the test.
func (b *Browser) Open(t testing.TB, address string, v View) *Page {
	t.Helper()
	u, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := chromedp.NewContext(b.ctx)
	t.Cleanup(stop)
	p := &Page{ctx: ctx, stop: stop, host: u.Host, pending: map[network.RequestID]string{}}
	if err := chromedp.Listen(ctx, p.record); err != nil {
		t.Fatalf("the browser: %v", err)
	}
	if v.Language == "" {
		v.Language = "en-US"
	}
	scheme := "light"
	if v.Dark {
		scheme = "dark"
	}
	p.run(t, chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		_, err := chromedp.Call(ctx, network.Enable, network.EnableParams{})
		_, rerr := chromedp.Call(ctx, runtime.Enable, cdp.Empty{})
		_, lerr := chromedp.Call(ctx, log.Enable, cdp.Empty{})
		_, serr := chromedp.Call(ctx, emulation.SetDeviceMetricsOverride,
			emulation.SetDeviceMetricsOverrideParams{
				Width: v.Width, Height: v.Height, DeviceScaleFactor: 1, Mobile: v.Width < 600})
		_, merr := chromedp.Call(ctx, emulation.SetEmulatedMedia,
			emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{
				{Name: "prefers-color-scheme", Value: scheme}}})
		_, nerr := chromedp.Call(ctx, page.AddScriptToEvaluateOnNewDocument,
			page.AddScriptToEvaluateOnNewDocumentParams{
				Source: fmt.Sprintf("Object.defineProperty(navigator, 'language', {get: () => %q})",
					v.Language),
			})
		_, zerr := chromedp.Call(ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: v.Zone})
		return errors.Join(err, rerr, lerr, serr, merr, nerr, zerr)
	}), chromedp.Navigate(address))
	return p
}

// Close closes the tab.
func (p *Page) Close() { p.stop() }

func (p *Page) run(t testing.TB, steps ...chromedp.Action[chromedp.Void]) {
	t.Helper()
	if _, err := ask(p, chromedp.Steps(steps...)); err != nil {
		t.Fatalf("the browser: %v", err)
	}
}

// ask runs an action with a timeout, so that a hanging browser does not block the test.
func ask[T any](p *Page, a chromedp.Action[T]) (T, error) {
	ctx, cancel := context.WithTimeout(p.ctx, timeout)
	defer cancel()
	return chromedp.Run(ctx, a)
}

// record stores the errors among the browser's events.
func (p *Page) record(ev any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	note := func(format string, args ...any) { p.wrong = append(p.wrong, fmt.Sprintf(format, args...)) }
	switch ev := ev.(type) {
	case *runtime.EventExceptionThrown:
		what := ev.ExceptionDetails.Text
		if x := ev.ExceptionDetails.Exception; x != nil {
			what += " " + x.Description
		}
		note("exception: %s", what)
	case *runtime.EventConsoleAPICalled:
		if ev.Type == "error" || ev.Type == "warning" || ev.Type == "assert" {
			var words []string
			for _, a := range ev.Args {
				words = append(words, string(a.Value)+a.Description)
			}
			note("console: %s: %s", ev.Type, strings.Join(words, " "))
		}
	case *log.EventEntryAdded:
		if ev.Entry.Level == "error" || ev.Entry.Level == "warning" {
			note("log: %s: %s %s", ev.Entry.Level, ev.Entry.Text, ev.Entry.URL)
		}
	case *network.EventRequestWillBeSent:
		p.pending[ev.RequestID] = ev.Request.URL
		if u, err := url.Parse(ev.Request.URL); err == nil && u.Scheme != "data" && u.Host != p.host {
			note("a request to another host: %s", ev.Request.URL)
		}
	case *network.EventResponseReceived:
		if ev.Response.Status >= 400 {
			note("status %d: %s", ev.Response.Status, ev.Response.URL)
		}
	case *network.EventLoadingFailed:
		// A stream that the page itself ends is not an error.
		if !ev.Canceled && ev.ErrorText != "net::ERR_ABORTED" {
			note("failed: %s: %s", ev.ErrorText, p.pending[ev.RequestID])
		}
	}
}

// Wrong returns the errors since the last call.
func (p *Page) Wrong() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.wrong
	p.wrong = nil
	return w
}

// Eval evaluates an expression, which may be a promise.
func (p *Page) Eval(t testing.TB, expression string) {
	t.Helper()
	p.run(t, chromedp.Evaluate[chromedp.Void](expression, chromedp.EvalAwaitPromise))
}

// Value returns the value of an expression, which may be a promise.
func Value[T any](t testing.TB, p *Page, expression string) T {
	t.Helper()
	v, err := ask(p, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
	if err != nil {
		t.Fatalf("the browser: %s: %v", expression[:min(len(expression), 200)], err)
	}
	return v
}

// reloading matches the errors of an evaluation during which the page is replaced.
var reloading = regexp.MustCompile(`navigated or closed|context was destroyed|Cannot find (default execution )?context`)

// Wait waits until an expression is true, and returns how long that took. The page may reload meanwhile.
func (p *Page) Wait(t testing.TB, limit time.Duration, what, expression string) time.Duration {
	t.Helper()
	began := time.Now()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		done, err := ask(p, chromedp.Evaluate[bool]("Boolean("+expression+")", chromedp.EvalAwaitPromise))
		if done {
			return time.Since(began)
		}
		if err != nil && !reloading.MatchString(err.Error()) {
			t.Fatalf("%s: the browser: %v", what, err)
		}
		if time.Since(began) > limit {
			t.Fatalf("%s: not within %s; the page contains:\n%s\nerrors: %q", what, limit,
				Value[string](t, p, "document.body.innerText"), p.Wrong())
		}
		<-tick.C
	}
}

// Go changes the hash of the page's address.
func (p *Page) Go(t testing.TB, hash string) {
	t.Helper()
	p.Eval(t, fmt.Sprintf("void (location.hash = %q)", hash))
}

// Key presses a key in the focused element.
func (p *Page) Key(t testing.TB, keys string) {
	t.Helper()
	p.run(t, chromedp.KeyEvent(keys))
}

// Click clicks on the centre of an element.
func (p *Page) Click(t testing.TB, selector string) {
	t.Helper()
	p.run(t, chromedp.Click(chromedp.CSS(selector)))
}

// DoubleClick clicks twice on the place where the centre of an element is at first, as a hand does. The element must be
// on the screen.
func (p *Page) DoubleClick(t testing.TB, selector string) {
	t.Helper()
	centre := Value[[]float64](t, p, fmt.Sprintf(
		`((r) => [r.x + r.width / 2, r.y + r.height / 2])(document.querySelector(%q).getBoundingClientRect())`, selector))
	x, y := centre[0], centre[1]
	p.run(t, chromedp.MouseClickXY(x, y), chromedp.MouseClickXY(x, y, chromedp.ClickCount(2)))
}

// Screenshot returns the visible part of the page as PNG.
func (p *Page) Screenshot(t testing.TB) []byte {
	t.Helper()
	png, err := ask(p, chromedp.CaptureScreenshot())
	if err != nil {
		t.Fatalf("the browser: %v", err)
	}
	return png
}

// Audit lists accessibility problems: text with too little contrast, controls without a name, images without
// a description, a page that is wider than the screen.
func (p *Page) Audit(t testing.TB) []string {
	t.Helper()
	return Value[[]string](t, p, audit)
}
