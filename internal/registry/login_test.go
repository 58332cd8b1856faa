package registry_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	pkgregistry "github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// account is a password in a file, as agents have it, with the number of reads.
type account struct {
	password atomic.Value
	reads    atomic.Int32
}

func newAccount(password string) *account {
	a := &account{}
	a.password.Store(password)
	return a
}

func (a *account) read() (string, error) {
	a.reads.Add(1)
	return a.password.Load().(string), nil
}

// logins lists the ways in which registries check a password.
func logins(t *testing.T, refusal int) map[string]*registrytest.Login {
	tokens := &registrytest.Login{Refusal: refusal}
	tokens.Tokens(t)
	return map[string]*registrytest.Login{"Basic": {Refusal: refusal}, "Token": tokens}
}

// expireTokens treats the first token that is sent with each method and URL as expired. So every request must be
// repeated with a new token, and that one is valid however long the client takes.
func expireTokens(next http.Handler) http.Handler {
	var first sync.Map
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
			expired, _ := first.LoadOrStore(r.Method+" "+r.RequestURI, token)
			if token == expired {
				r.Header.Set("Authorization", "Bearer expired")
			}
		}
		next.ServeHTTP(w, r)
	})
}

// TestSuite_Logins runs the test suite with registries that check a password in different ways. Between the
// tests the password changes in the registry, and afterwards in the file.
func TestSuite_Logins(t *testing.T) {
	elsewhere := &registrytest.Login{}
	elsewhere.Tokens(t)
	for name, l := range map[string]*registrytest.Login{
		"Expired403": {Refusal: http.StatusForbidden}, "ShortTokensFromElsewhere": elsewhere} {
		t.Run(name, func(t *testing.T) {
			d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), expireTokens, l.Habit)
			l.SetPassword("0")
			file := newAccount("0")
			c := client(t, registry.Config{URL: d.URL, ChunkBytes: 3 << 20, TokenService: l.TokenService,
				Username: registrytest.User, Password: file.read})
			n := 0
			registrytest.Suite(t, func(*testing.T) *registry.Client {
				n++
				l.SetPassword(fmt.Sprint(n))
				file.password.Store(fmt.Sprint(n))
				return c
			}, registrytest.Traits{})
		})
	}
}

// TestRefusedPassword: only one of many concurrent requests sends a password that has not been accepted yet.
// A refused password is not sent again for the time that the error reports, and a changed one is used
// immediately.
func TestRefusedPassword(t *testing.T) {
	for _, refusal := range []int{http.StatusUnauthorized, http.StatusForbidden} {
		for name, l := range logins(t, refusal) {
			t.Run(fmt.Sprint(name, refusal), func(t *testing.T) {
				d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), l.Habit)
				l.SetPassword("right")
				file := newAccount("wrong")
				c := client(t, registry.Config{URL: d.URL, TokenService: l.TokenService,
					Username: registrytest.User, Password: file.read})
				together := func() {
					var all sync.WaitGroup
					for i := range 50 {
						all.Go(func() {
							_, err := c.Resolve(t.Context(), repo, fmt.Sprint(i))
							if i%5 == 0 {
								err = c.Ping(t.Context())
							}
							if !errors.Is(err, registry.ErrUnauthorized) ||
								!strings.Contains(err.Error(),
									"the registry refuses the password: next try at") {
								t.Errorf("error %v", err)
							}
						})
					}
					all.Wait()
				}
				together()
				together()
				if n := l.Wrong(); n != 1 {
					t.Errorf("a wrong password was sent %d times", n)
				}
				file.password.Store("right")
				recovers(t, c)
				_, err := c.Resolve(t.Context(), repo, "1")
				wantIs(t, err, registry.ErrNotFound)

				// The password changes in the registry first. Running requests are then refused, but no later
				// ones.
				l.SetPassword("renewed")
				if err := c.Ping(t.Context()); !errors.Is(err, registry.ErrUnauthorized) {
					t.Errorf("error %v", err)
				}
				sent := l.Wrong()
				together()
				if n := l.Wrong(); n != sent || n > 4 {
					t.Errorf("wrong passwords were sent %d times, %d of them after the refusal", n, n-sent)
				}
				file.password.Store("renewed")
				recovers(t, c)
			})
		}
	}
}

// TestRefusedPassword_Harbor: Harbor's token service issues a token for any password, and its API returns an
// anonymous view.
func TestRefusedPassword_Harbor(t *testing.T) {
	for name, knobs := range map[string]harbortest.Knobs{"Harbor": {}, "Plain": {Plain: true}} {
		t.Run(name, func(t *testing.T) {
			// In real time, the client would repeat its first request if the answer took 300 ms.
			synctest.Test(t, func(t *testing.T) {
				h := harbortest.New(harbortest.Config{Knobs: knobs})
				defer h.Close()
				conf := registry.Config{Type: registry.TypeHarbor, URL: "http://registry.example",
					Username: h.Username(), Password: secret("wrong"), Transport: handled{h}}
				if knobs.Plain {
					conf.Type = registry.TypeOCI
				}
				c := client(t, conf)
				for range 5 {
					_, err := c.Resolve(t.Context(), repo, "v1")
					wantIs(t, err, registry.ErrUnauthorized)
					wantIs(t, c.EnsureRepository(t.Context(), repo),
						map[bool]error{false: registry.ErrUnauthorized}[knobs.Plain])
					wantIs(t, c.Ping(t.Context()), registry.ErrUnauthorized)
				}
				if n := len(h.Requests()); n > 3 {
					t.Errorf("%d requests", n)
				}
				if v := h.Violations(); len(v) > 0 {
					t.Errorf("violations: %v", v)
				}
			})
		})
	}
}

// TestClosedRepository: a refusal because of missing rights blocks no other request, and doesn't cause the
// password to be read each time.
func TestClosedRepository(t *testing.T) {
	for _, status := range []int{http.StatusUnauthorized, http.StatusForbidden} {
		l := &registrytest.Login{}
		l.SetPassword("right")
		closed := func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if strings.HasPrefix(r.URL.Path, "/v2/closed/") {
					registrytest.Refuse(w, r, status, "DENIED", "requested access to the resource is denied")
					return
				}
				next.ServeHTTP(w, r)
			})
		}
		d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), l.Habit, closed)
		file := newAccount("right")
		c := client(t, registry.Config{URL: d.URL, Username: registrytest.User, Password: file.read})
		for range 20 {
			_, err := c.Resolve(t.Context(), "closed/app", "1")
			wantIs(t, err, map[int]error{401: registry.ErrUnauthorized, 403: registry.ErrDenied}[status])
			wantWords(t, err, "requested access")
			_, err = c.Resolve(t.Context(), repo, "1")
			wantIs(t, err, registry.ErrNotFound)
		}
		if n := file.reads.Load(); status == http.StatusForbidden && n > 2 {
			t.Errorf("the password was read %d times", n)
		}
	}
}

// handled is a registry without a network, for tests with simulated time.
type handled struct{ http.Handler }

func (h handled) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body == nil {
		r.Body = http.NoBody
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	resp := w.Result()
	resp.Request = r
	return resp, nil
}

// TestRefusedPassword_Later: the client notices that an account is no longer locked, and doesn't lock it
// again by its checks.
func TestRefusedPassword_Later(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &registrytest.Login{}
		l.SetPassword("other")
		c, err := registry.New(registry.Config{
			URL: "http://registry.example", Username: registrytest.User, Password: secret("right"),
			Transport: handled{l.Habit(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))},
		})
		must(t, err)
		ask := func(d time.Duration) (err error) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
				err = c.Ping(t.Context())
			}
			return err
		}
		for range 10 {
			before := l.Wrong()
			wantIs(t, ask(30*time.Minute), registry.ErrUnauthorized)
			if n := l.Wrong() - before; n == 0 || n >= 5 {
				t.Errorf("a wrong password was sent %d times in half an hour", n)
			}
		}
		l.SetPassword("right")
		must(t, ask(16*time.Minute))
	})
}

// TestRefusedPassword_Repaired: Harbor never locks a robot account, so its password is soon tried again. Any password is
// tried again at once when it was stored again.
func TestRefusedPassword_Repaired(t *testing.T) {
	for user, wait := range map[string]time.Duration{"robot$fanout": time.Minute, "bot-fanout": 5 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			h := harbortest.New(harbortest.Config{Username: user})
			defer h.Close()
			var written time.Time
			c, err := registry.New(registry.Config{Type: registry.TypeHarbor, URL: "http://registry.example", Username: user,
				Password: secret(h.Password()), PasswordWritten: func() time.Time { return written }, Transport: handled{h}})
			must(t, err)
			for _, touched := range []bool{false, true} {
				h.SetAccount(false, time.Now())
				wantIs(t, c.Ping(t.Context()), registry.ErrUnauthorized)
				h.SetAccount(false, time.Time{})
				began, want := time.Now(), wait
				if touched {
					written, want = began, time.Second
				}
				for time.Sleep(time.Second); c.Ping(t.Context()) != nil; {
					time.Sleep(time.Second)
				}
				if took := time.Since(began); took != want {
					t.Errorf("%s, stored again %v: accepted after %v, want %v", user, touched, took, want)
				}
			}
		})
	}
}

// TestYoungTokens: a token that becomes valid some seconds after its issue is used, whatever is requested in
// between.
func TestYoungTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &registrytest.Login{TokenYouth: 5 * time.Second, TokenService: "http://registry.example"}
		l.SetPassword("right")
		registryHandler := l.Habit(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			img := registrytest.NewImage(1)
			w.Header().Set("Content-Type", img.Manifest.MediaType)
			_, _ = w.Write(img.Manifest.Content)
		}))
		c, err := registry.New(registry.Config{
			URL: "http://registry.example", Username: registrytest.User, Password: secret("right"),
			Transport: handled{http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/token" {
					l.ServeToken(w, r)
					return
				}
				registryHandler.ServeHTTP(w, r)
			})},
		})
		must(t, err)
		for range 8 {
			_, err = c.Resolve(t.Context(), repo, "1")
			if perr := c.Ping(t.Context()); err == nil {
				err = perr
			}
			time.Sleep(time.Second)
		}
		must(t, err)
	})
}

// TestTokenServiceElsewhere: a token service at another private address than the registry's receives no
// password unless the configuration names it, and the error says what to configure. Harbor accepts the
// password itself.
func TestTokenServiceElsewhere(t *testing.T) {
	l := &registrytest.Login{}
	l.SetPassword("right")
	l.Tokens(t)
	d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), l.Habit)
	conf := registry.Config{URL: d.URL, Username: registrytest.User, Password: secret("wrong")}
	err := client(t, conf).Ping(t.Context())
	wantIs(t, err, registry.ErrInvalid)
	wantNot(t, err, registry.ErrUnavailable)
	wantWords(t, err, "registry.tokenService", l.TokenService)
	var named *registry.TokenServiceError
	if l.Wrong() > 0 || !errors.As(err, &named) || named.Service != l.TokenService {
		t.Errorf("%d passwords were sent, error %v", l.Wrong(), err)
	}
	conf.Password, conf.TokenService = secret("right"), named.Service
	must(t, client(t, conf).Ping(t.Context()))

	h, c := harbor(t, harbortest.Config{})
	h.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
		return r.Header.Get("Authorization") == ""
	}, Status: 401,
		Challenge: `Bearer realm="` + l.TokenService + `/token",service="harbor-registry"`})
	registrytest.Push(t, c, repo, "v1", registrytest.NewImage(1))
	if l.Wrong() > 0 {
		t.Error("Harbor's password went elsewhere")
	}
}

// TestDockerConfiguration: the client finds credentials that are added to Docker's configuration while the
// old ones are refused.
func TestDockerConfiguration(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("DOCKER_CONFIG", dir)
	l := &registrytest.Login{}
	l.SetPassword("right")
	d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), l.Habit)
	write := func(password string) {
		must(t, os.WriteFile(filepath.Join(dir, "config.json"),
			fmt.Appendf(nil, `{"auths":{%q:{"username":%q,"password":%q}}}`,
				strings.TrimPrefix(d.URL, "http://"), registrytest.User, password), 0o600))
	}
	c := client(t, registry.Config{URL: d.URL})
	wantIs(t, c.Ping(t.Context()), registry.ErrUnauthorized)
	write("wrong")
	for range 5 {
		wantIs(t, c.Ping(t.Context()), registry.ErrUnauthorized)
	}
	if n := l.Wrong(); n != 1 {
		t.Errorf("a wrong password was sent %d times", n)
	}
	write("right")
	recovers(t, c)
}

// recovers waits until the registry accepts the client's current credentials.
func recovers(t *testing.T, c *registry.Client) {
	t.Helper()
	for begin := time.Now(); ; time.Sleep(time.Millisecond) {
		err := c.Ping(t.Context())
		if err == nil {
			return
		}
		if time.Since(begin) > 30*time.Second {
			t.Fatal(err)
		}
	}
}
