package registry_test

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// pingFor pings a registry every second, and returns the last result.
func pingFor(t *testing.T, c *registry.Client, d time.Duration) error {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
		_ = c.Ping(t.Context())
	}
	return c.Ping(t.Context())
}

// withoutDatabase answers as a Harbor does whose database has just gone away. Its health is still the cached one.
func withoutDatabase(w http.ResponseWriter, r *http.Request) {
	switch {
	case strings.HasSuffix(r.URL.Path, "/health"):
		_, _ = io.WriteString(w, `{"status":"healthy"}`)
	case strings.HasPrefix(r.URL.Path, "/api/"):
		registrytest.Refuse(w, r, http.StatusInternalServerError, "UNKNOWN", "internal server error")
	case r.URL.Path == "/service/token":
		_, _ = io.WriteString(w, `{"token":"without-rights","expires_in":1800}`)
	default:
		w.Header().Set("WWW-Authenticate", `Bearer realm="http://registry.example/service/token",service="harbor-registry"`)
		registrytest.Refuse(w, r, http.StatusUnauthorized, "UNAUTHORIZED", "unauthorized")
	}
}

// TestLogin_HarborWithoutDatabase: the 401 of such a Harbor is an outage, which ends when the database is back.
func TestLogin_HarborWithoutDatabase(t *testing.T) {
	for _, tt := range []struct{ kind, user string }{
		{registry.TypeHarbor, "robot$fanout"}, {registry.TypeHarbor, "alice"}, {registry.TypeOCI, "alice"},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := harbortest.New(harbortest.Config{Username: tt.user})
			defer h.Close()
			h.SetProject("app", harbortest.Project{})
			var away atomic.Bool
			c, err := registry.New(registry.Config{Type: tt.kind, URL: "http://registry.example", Username: tt.user,
				Password: secret(h.Password()), Transport: handled{http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if away.Load() {
						withoutDatabase(w, r)
						return
					}
					h.ServeHTTP(w, r)
				})}})
			must(t, err)
			// The first outage begins before the first login.
			for _, outage := range []time.Duration{time.Minute, 0, 3 * time.Second, 15 * time.Second, time.Hour} {
				away.Store(true)
				_, err := c.Resolve(t.Context(), "app/web", "1")
				for _, err := range []error{err, pingFor(t, c, outage)} {
					wantIs(t, err, registry.ErrUnavailable)
					wantNot(t, err, registry.ErrUnauthorized)
				}
				away.Store(false)
				time.Sleep(time.Second)
				_, err = c.Resolve(t.Context(), "app/web", "1")
				wantIs(t, err, registry.ErrNotFound)
			}
		})
	}
}

// TestLogin_WrongPasswordAtFailingHarbor: an API that fails always, or every other time, is no reason to repeat a
// wrong password often.
func TestLogin_WrongPasswordAtFailingHarbor(t *testing.T) {
	for _, failsEvery := range []int32{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			l := &registrytest.Login{}
			l.SetPassword("right")
			var probes atomic.Int32
			file := newAccount("wrong")
			c, err := registry.New(registry.Config{Type: registry.TypeHarbor, URL: "http://registry.example",
				Username: registrytest.User, Password: file.read,
				Transport: handled{http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if !strings.HasPrefix(r.URL.Path, "/api/") {
						l.Habit(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})).ServeHTTP(w, r)
					} else if (probes.Add(1)-1)%failsEvery == 0 {
						w.WriteHeader(http.StatusBadGateway)
					}
				})}})
			must(t, err)
			if err := pingFor(t, c, 29*time.Minute); err == nil || l.Wrong() >= 5 {
				t.Errorf("the password was sent %d times, error %v", l.Wrong(), err)
			}
			file.password.Store("right")
			must(t, pingFor(t, c, time.Second))
		})
	}
}

// TestLogin_DirectoryRestarts: a password that has worked is soon tried again, but not often enough to lock the account.
func TestLogin_DirectoryRestarts(t *testing.T) {
	for _, tokens := range []string{"", "http://registry.example"} {
		synctest.Test(t, func(t *testing.T) {
			l := &registrytest.Login{TokenService: tokens}
			mux := http.NewServeMux()
			mux.HandleFunc("/token", l.ServeToken)
			mux.Handle("/", l.Habit(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})))
			c, err := registry.New(registry.Config{URL: "http://registry.example", Username: registrytest.User,
				Password: secret("right"), Transport: handled{mux}})
			must(t, err)
			l.SetPassword("right")
			must(t, c.Ping(t.Context()))

			l.SetPassword("the directory is away")
			wantIs(t, pingFor(t, c, 15*time.Second), registry.ErrUnauthorized)
			l.SetPassword("right")
			must(t, pingFor(t, c, 5*time.Second))

			before := l.Wrong()
			l.SetPassword("changed")
			wantIs(t, pingFor(t, c, 30*time.Minute), registry.ErrUnauthorized)
			if n := l.Wrong() - before; n >= 5 {
				t.Errorf("a wrong password was sent %d times in half an hour", n)
			}
		})
	}
}
