package integration

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"
	"time"
)

// gridRoutes are all HTTP routes of an agent, and two that do not exist. The tests of the packages that serve them
// fail for a route that testdata/grid.txt lacks.
var gridRoutes = []string{
	"GET /healthz", "GET /readyz", "GET /metrics", "GET /", "GET /{$}", "GET /assets/{name}",
	"GET /api/v1/conflicts", "GET /api/v1/deletions", "GET /api/v1/events", "GET /api/v1/images", "GET /api/v1/pending",
	"GET /api/v1/rollouts", "GET /api/v1/rollouts/{id}", "GET /api/v1/rollouts/{id}/actions", "POST /api/v1/rollouts/{id}/{verb}",
	"GET /api/v1/actions", "POST /api/v1/actions/{verb}", "GET /api/v1/plans", "GET /api/v1/versions",
	"GET /api/v1/links", "GET /api/v1/session", "GET /api/v1/tree", "GET /api/v1/version", "GET /api/v1/watch", "GET /api/v1/where", "GET /api/v1/why",
	"POST /api/", "POST /api/v1/tree", "POST /healthz", "POST /hooks/harbor", "POST /hooks/distribution",
	"GET /login", "GET /login/callback", "POST /logout",
}

// pathOf returns a path that a route serves.
var pathOf = strings.NewReplacer("{$}", "", "{name}", "style.css", "{id}", "r1", "{verb}", "approve",
	"/watch", "/watch?feed=tree", "/where", "/where?ref=app/web:1", "/why", "/why?ref=app/web:1&site=gd-a", "/pending", "/pending?site=gd-a")

// visitor sends HTTP requests.
type visitor struct {
	name, url string
	client    *http.Client
	change    func(*http.Request) // nil: nothing
}

// newVisitor returns a browser that has not logged in.
func newVisitor(t testing.TB, name, url string) *visitor {
	t.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	t.Cleanup(transport.CloseIdleConnections)
	return &visitor{name: name, url: url, client: &http.Client{Jar: jar, Transport: transport}}
}

// ask returns the status of the answer to a request.
func (v *visitor) ask(ctx context.Context, method, path string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel() // some answers do not end
	var body io.Reader = http.NoBody
	if method == http.MethodPost {
		body = strings.NewReader("{}")
	}
	req, err := http.NewRequestWithContext(ctx, method, v.url+path, body)
	if err != nil {
		return 0, err
	}
	if v.change != nil {
		v.change(req)
	}
	resp, err := v.client.Do(req)
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, resp.Body.Close()
}

// logIn logs a browser in, for as long as the issuer renews a login of this length.
func (g *gridTree) logIn(v *visitor, person string, life time.Duration) {
	g.t.Helper()
	eventually(g.t, v.name+" logs in", func() error { // a short login may end before it is used
		g.issuer.Person(life, person+"@example.com")
		if code, err := v.ask(g.t.Context(), "GET", "/login"); err != nil || code != http.StatusOK {
			return fmt.Errorf("%d, %v", code, err)
		}
		if code, err := v.ask(g.t.Context(), "GET", "/api/v1/session"); err != nil || code != http.StatusOK {
			return fmt.Errorf("the session: %d, %v", code, err)
		}
		return nil
	})
}

// visitors returns everybody who asks the province, and at last somebody who asks headquarters, where nobody can log in.
func (g *gridTree) visitors() []*visitor {
	g.t.Helper()
	url := "https://" + g.gd.http
	var all []*visitor
	add := func(name, person string, change func(*http.Request)) *visitor {
		v := newVisitor(g.t, name, url)
		if person != "" {
			g.logIn(v, person, time.Hour)
		}
		v.change = change
		all = append(all, v)
		return v
	}
	add("no-tls", "", nil).url = "http://" + g.gd.http
	add("nobody", "", nil)
	add("registry", "", func(r *http.Request) { r.Header.Set("Authorization", gridSecret) })
	ended := add("ended", "", nil)
	for _, name := range gridPeople {
		add(name, name, nil)
	}
	add("as-site", "admin", func(r *http.Request) { r.Header.Set("Origin", "https://evil.example.com") })
	add("as-host", "admin", func(r *http.Request) { r.Host = "evil.example.com" })
	g.logIn(ended, "admin", 2*time.Second)
	g.issuer.Revoke()
	eventually(g.t, "a login has ended", func() error {
		if code, err := ended.ask(g.t.Context(), "GET", "/api/v1/session"); err != nil || code != http.StatusUnauthorized {
			return fmt.Errorf("%d, %v", code, err)
		}
		return nil
	})
	add("open", "", nil).url = "http://" + g.hq.http
	return all
}

// routes writes with which status each route answers whom.
func (g *gridTree) routes(grid io.Writer) {
	g.t.Helper()
	visitors := g.visitors()
	fmt.Fprintf(grid, "%-42s", "route")
	for _, v := range visitors {
		v.client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
		fmt.Fprintf(grid, " %-9s", v.name)
	}
	for _, route := range gridRoutes {
		fmt.Fprintf(grid, "\n%-42s", route)
		method, path, _ := strings.Cut(route, " ")
		for _, v := range visitors {
			code, err := v.ask(g.t.Context(), method, pathOf.Replace(path))
			if err != nil {
				g.t.Fatalf("%s as %s: %v", route, v.name, err)
			}
			fmt.Fprintf(grid, " %-9d", code)
		}
	}
	fmt.Fprintln(grid)
}
