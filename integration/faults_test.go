package integration

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// fakeRegistry is a harbortest registry on loopback and the configuration of an agent beside it.
type fakeRegistry struct {
	*harbortest.Harbor
	t            testing.TB
	addr         string
	passwordFile string
	extra        string
}

func serveFake(t testing.TB, kind string, cfg harbortest.Config) *fakeRegistry {
	t.Helper()
	f := &fakeRegistry{Harbor: harbortest.New(cfg), t: t, passwordFile: filepath.Join(t.TempDir(), "password")}
	f.savePassword()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: f.Harbor}
	done := make(chan struct{})
	go func() { _ = srv.Serve(l); close(done) }()
	t.Cleanup(func() {
		f.Close() // ends hanging requests
		_ = srv.Close()
		<-done
	})
	f.addr = l.Addr().String()
	f.extra = fmt.Sprintf("registry: {type: %s, url: \"http://%s\", username: %s, passwordFile: %q}\n", kind, f.addr, f.Username(), f.passwordFile)
	return f
}

func (f *fakeRegistry) savePassword() {
	if err := os.WriteFile(f.passwordFile, []byte(f.Password()+"\n"), 0o600); err != nil {
		f.t.Fatal(err)
	}
}

// fails waits until where reports that a ref failed at a site, with the given words and the time of the next
// attempt.
func fails(t testing.TB, hq *site, at, ref string, words ...string) {
	t.Helper()
	eventually(t, ref+" is said to fail at "+at, func() error {
		var w struct {
			Sites []struct {
				Site, State, Reason string
				NextAttempt         time.Time
				Attempts            int
			}
		}
		out, err := hq.ask(&w, "where", "ref", ref)
		if err != nil {
			return err
		}
		for _, s := range w.Sites {
			if s.Site != at {
				continue
			}
			waits := s.State == "failed" && !s.NextAttempt.IsZero()
			again := s.State == "delivering" && s.NextAttempt.IsZero() // the next attempt has begun, which takes some seconds if the registry hangs
			if !waits && !again || s.Attempts == 0 {
				return fmt.Errorf("%+v", s)
			}
			return says(s.Reason, words...)
		}
		return fmt.Errorf("no such site: %s", out)
	})
}

func says(text string, words ...string) error {
	for _, w := range words {
		if !strings.Contains(text, w) {
			return fmt.Errorf("%q does not say %q", text, w)
		}
	}
	return nil
}

// treeSays waits until tree reports a state for a site, with a reason that contains the given words.
func treeSays(t testing.TB, hq *site, at, state string, words ...string) {
	t.Helper()
	eventually(t, "tree says "+state+" of "+at, func() error {
		var tree struct {
			Groups []struct {
				Members []struct{ Site, State, Reason, Error string }
			}
		}
		out, err := hq.ask(&tree, "tree")
		if err != nil {
			return err
		}
		for _, g := range tree.Groups {
			for _, m := range g.Members {
				if m.Site != at {
					continue
				}
				if m.State != state {
					return fmt.Errorf("%+v", m)
				}
				return says(m.Reason+" ("+m.Error+")", words...)
			}
		}
		return fmt.Errorf("no such site: %s", out)
	})
}
