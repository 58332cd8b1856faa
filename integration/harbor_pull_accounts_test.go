package integration

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/fanout-io/fanout/pkg/harbor"
)

// TestHarborPullAccounts: the robot of headquarters' Harbor also pulls at a province, until it is revoked. A project
// there follows when it becomes private. It needs the Harbors of TestHarbor.
func TestHarborPullAccounts(t *testing.T) {
	p := harborPair(t, "sweep: {interval: 2s}\n")
	dir := t.TempDir()
	file := func(name, text string) string {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(dir, name)
	}
	run := func(s *site, args ...string) string {
		t.Helper()
		out, errs, code := s.ctlWithStderr(args...)
		if code != 0 {
			t.FailNow()
		}
		return string(out) + string(errs)
	}
	setup := func(args ...string) {
		t.Helper()
		t.Log(run(p.gd, append([]string{"harbor", "setup", "--url", "http://" + p.up.addr, "--username", p.b.user,
			"--password-file", file("admin", p.b.secret), "--config", file("fanoutd.yaml", p.gd.config())}, args...)...))
	}
	setPublic := func(public bool) {
		p.a.api("PUT", "/projects/"+p.project+"/metadatas/public", map[string]string{"public": strconv.FormatBool(public)}, nil)
	}
	deliver := func(ref string) { p.b.waitServes(ref, p.a.push(ref, image(t, 1<<12, 1))) }
	behind := func(want string) {
		t.Helper()
		eventually(t, "the sites behind are "+want, func() error {
			if out := strings.Join(strings.Fields(run(p.hq, "pull-account", "list", "-o", "json")), ""); !strings.Contains(out, `"behind":`+want) {
				return errors.New(out)
			}
			return nil
		})
	}

	ref := p.repo("web:1")
	setPublic(true)
	deliver(ref)
	if err := p.b.pull(ref, authn.Anonymous); err != nil {
		t.Fatalf("the project is not public at the province: %v", err)
	}

	// The clusters have a robot of the whole Harbor, and one of the project.
	var robots []*harbor.Robot
	var logins []*authn.Basic
	flags := []string{"--follow-private"}
	for _, level := range []string{"system", "project"} {
		r := &harbor.Robot{Name: uniqueName("pull"), Level: level, Duration: -1}
		r.LimitToPulls([]string{p.project})
		var made struct {
			ID           int64
			Name, Secret string
		}
		p.a.api("POST", "/robots", r, &made)
		r.ID, r.Name = made.ID, made.Name
		robots, logins = append(robots, r), append(logins, &authn.Basic{Username: made.Name, Password: made.Secret})
		t.Cleanup(func() { p.a.tidy("DELETE", fmt.Sprint("/robots/", r.ID)) })
		secret := file(level, made.Secret)
		run(p.hq, "pull-account", "create", r.Name, "--repository", p.project+"/**", "--group", "hq/**", "--secret-file", secret)
		flags = append(flags, "--pull-account", r.Name, "--pull-secret-file", secret)
	}
	t.Cleanup(func() { // if the test ends early; a project's robot goes with its project
		var left []harbor.Robot
		_, name, _ := strings.Cut(robots[0].Name, "$")
		p.b.api("GET", "/robots?q=name%3D"+name, nil, &left)
		for _, r := range left {
			p.b.tidy("DELETE", fmt.Sprint("/robots/", r.ID))
		}
	})
	behind(`["gd-a"]`)
	setup(flags...)
	behind("[]")
	run(p.hq, "apply", "--yes", "-f", file("groups.yaml",
		"apiVersion: fanout/v1\nkind: Group\nmetadata: {name: all}\nspec: {groups: ['hq/**'], pull: {private: login}}\n"))

	setPublic(false)
	deliver(p.repo("web:2"))
	loginRefused(t, "a pull without a login", p.b.pull(ref, authn.Anonymous))
	for _, h := range []*realHarbor{p.a, p.b} {
		digest, err := h.servedDigest(ref)
		if err != nil {
			t.Fatal(err)
		}
		for _, login := range logins {
			if err := h.pull(ref, login); err != nil {
				t.Errorf("%s at %s: %v", login.Username, h.addr, err)
			}
			loginRefused(t, "a push", remote.Write(h.reference(p.repo("web:own")), image(t, 1<<10, 1), remote.WithAuth(login)))
			loginRefused(t, "a deletion", remote.Delete(h.reference(ref).Context().Digest(digest), remote.WithAuth(login)))
		}
	}
	setPublic(true)
	deliver(p.repo("web:3"))
	loginRefused(t, "a pull after the project is public again at headquarters", p.b.pull(ref, authn.Anonymous))

	// The agent at headquarters was not set up to see a project's robots, so it can't confirm the end of the second one.
	run(p.hq, "pull-account", "revoke", robots[0].Name)
	robots[0].Disable = true
	p.a.api("PUT", fmt.Sprint("/robots/", robots[0].ID), robots[0], nil)
	behind(`["gd-a"]`)
	run(p.hq, "pull-account", "revoke", robots[1].Name)
	eventually(t, "doctor names both robots", func() error {
		out, _ := p.gd.ctl("doctor", "-o", "json")
		if strings.Count(string(out), "still works, although its pull account is revoked") < 2 {
			return errors.New(string(out))
		}
		return nil
	})
	setup()
	for _, login := range logins {
		loginRefused(t, "a pull with a revoked account", p.b.pull(ref, login))
	}
	behind(`["hq-a"]`)
}

// loginRefused checks that Harbor has refused something because of the login.
func loginRefused(t *testing.T, what string, err error) {
	t.Helper()
	e, ok := errors.AsType[*transport.Error](err)
	if !ok || e.StatusCode != http.StatusUnauthorized && e.StatusCode != http.StatusForbidden {
		t.Errorf("%s is not refused: %v", what, err)
	}
}
