// This file has helpers that read what a site reports: where, why, doctor, verify, events and metrics.

package integration

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

// metric returns the value of a metric at a site.
func (s *site) metric(name string) float64 {
	s.t.Helper()
	v, ok := s.findMetric(name)
	if !ok {
		s.t.Fatalf("%s has no metric %s", s.name, name)
	}
	return v
}

// findMetric is like metric, but the metric may not exist yet.
func (s *site) findMetric(name string) (float64, bool) {
	s.t.Helper()
	resp, err := http.Get("http://" + s.http + "/metrics")
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	for line := range strings.Lines(string(body)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			f, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			if err != nil {
				s.t.Fatal(err)
			}
			return f, true
		}
	}
	return 0, false
}

type whereSite struct {
	Site, Group, State, Digest, Want, Reason string
	BytesLeft                                int64
}

func (s *site) where(ref string) []whereSite {
	s.t.Helper()
	var w struct{ Sites []whereSite }
	if _, err := s.getDocument(&w, "where", "ref", ref); err != nil {
		return nil
	}
	return w.Sites
}

// deletions is the output of `fanoutctl deletions list`.
type deletions struct {
	Deletions []struct{ Ref, Site, State, Digest string }
}

func (s *site) heldDeletions() int {
	var d deletions
	s.ctlJSON(&d, "deletions", "list")
	held := 0
	for _, x := range d.Deletions {
		if x.State == "held" && x.Site == "hq-a" && x.Digest != "" {
			held++
		}
	}
	return held
}

// newsreel collects the output of `events --follow`.
type newsreel struct {
	mu   sync.Mutex
	seen []view.Event
}

func (s *site) news(t *testing.T, args ...string) *newsreel {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	cmd := exec.CommandContext(ctx, filepath.Join(binaries, "fanoutctl"), append([]string{"--server", s.fabric, "events", "--follow", "-o", "json"}, args...)...)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	f := &newsreel{}
	var wg sync.WaitGroup
	wg.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			var e view.Event
			if json.Unmarshal(lines.Bytes(), &e) == nil {
				f.mu.Lock()
				f.seen = append(f.seen, e)
				f.mu.Unlock()
			}
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait(); _ = cmd.Wait() })
	return f
}

func (f *newsreel) has(reason, words string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if slices.ContainsFunc(f.seen, func(e view.Event) bool { return e.Reason == reason && strings.Contains(e.Message, words) }) {
		return nil
	}
	return fmt.Errorf("%+v", f.seen)
}

type checked struct{ Name, State, Detail, Mend, Error string }

// doctor runs fanoutctl doctor and returns the checks by site and name.
func (s *site) doctor() (map[string]map[string]checked, int) {
	s.t.Helper()
	out, code := s.ctl("doctor", "-o", "json")
	var doc struct {
		SchemaVersion int
		Sites         []struct {
			Site   string
			Checks []checked
		}
	}
	if err := json.Unmarshal(out, &doc); err != nil || doc.SchemaVersion != 1 {
		s.t.Fatalf("doctor -o json: %v: %s", err, out)
	}
	all := map[string]map[string]checked{}
	for _, x := range doc.Sites {
		all[x.Site] = map[string]checked{}
		for _, c := range x.Checks {
			if c.State != "unknown" && (c.State == "ok") != (c.Mend == "") {
				s.t.Errorf("%s: %+v: only failed checks should have a fix", x.Site, c)
			}
			all[x.Site][c.Name] = c
		}
	}
	return all, code
}

func (c checked) checkState(state string, words ...string) error {
	if c.State != state {
		return fmt.Errorf("want %s: %+v", state, c)
	}
	return checkContains(c.Detail+c.Mend+c.Error, words...)
}

// waitRefState waits until where reports a state for a ref at a site, with a reason that contains the given
// words.
func waitRefState(t testing.TB, hq *site, ref, at, state string, words ...string) {
	t.Helper()
	eventually(t, fmt.Sprintf("where says %s of %s at %s", state, ref, at), func() error {
		for _, w := range hq.where(ref) {
			if w.Site != at {
				continue
			}
			if w.State != state {
				return fmt.Errorf("%+v", w)
			}
			return checkContains(w.Reason, words...)
		}
		return fmt.Errorf("no such site")
	})
}

// receivedBytes returns how many bytes of blobs a site has got from others.
func (s *site) receivedBytes() float64 {
	s.t.Helper()
	upstream, _ := s.findMetric(`fanout_transfer_received_bytes_total{source="upstream"}`)
	member, _ := s.findMetric(`fanout_transfer_received_bytes_total{source="fellow"}`)
	return upstream + member
}

type verifiedDifference struct{ Ref, Kind, Digest, Reason string }

type verifiedSite struct {
	Site, State, Reason, View, Shown string
	Refs, Blobs, Repaired            int
	Bytes                            int64
	Differences                      []verifiedDifference
}

// verify runs fanoutctl verify, and returns the result for one site and the exit code.
func (s *site) verify(of string, args ...string) (verifiedSite, int) {
	s.t.Helper()
	var out []byte
	var code int
	eventually(s.t, "verify answers", func() error { // not while a root is elected
		if out, code = s.ctl(append([]string{"verify", "-o", "json"}, args...)...); code == 1 {
			return fmt.Errorf("exit 1: %s", out)
		}
		return nil
	})
	var doc struct {
		SchemaVersion int
		Sites         []verifiedSite
	}
	if err := json.Unmarshal(out, &doc); err != nil || doc.SchemaVersion != 1 {
		s.t.Fatalf("verify -o json: %v: %s", err, out)
	}
	i := slices.IndexFunc(doc.Sites, func(v verifiedSite) bool { return v.Site == of })
	if i < 0 {
		s.t.Fatalf("verify says nothing of %s: %s", of, out)
	}
	return doc.Sites[i], code
}

// requireDifferences checks that verify reports exactly these differences at a site, as "ref kind digest".
func (s *site) requireDifferences(of string, args []string, want ...string) {
	s.t.Helper()
	v, code := s.verify(of, append([]string{of}, args...)...)
	var got []string
	for _, d := range v.Differences {
		got = append(got, d.Ref+" "+d.Kind+" "+d.Digest)
		if d.Reason == "" {
			s.t.Errorf("%s %s has no reason", d.Ref, d.Kind)
		}
	}
	slices.Sort(got)
	slices.Sort(want)
	wantCode, wantState := 0, "equal"
	if len(want) > 0 {
		wantCode, wantState = 4, "different"
	}
	if !slices.Equal(got, want) || code != wantCode || v.State != wantState {
		s.t.Fatalf("verify %s %v: exit %d, %s, %q; want exit %d, %q", of, args, code, v.State, got, wantCode, want)
	}
}

// waitWhy waits until an agent's answer is as wanted.
func (s *site) waitWhy(ref, site string, want func(view.Why) bool) view.Why {
	s.t.Helper()
	var w view.Why
	eventually(s.t, fmt.Sprintf("%s explains %s %s", s.name, ref, site), func() (err error) {
		var early view.Why // the page is cheaper to poll than fanoutctl
		if _, err := s.getDocument(&early, "why", "ref", ref, "site", site); err == nil && !want(early) {
			return fmt.Errorf("its page says %+v", early)
		}
		if w, err = ctlTextAndJSON[view.Why](s, "why", ref, site); err != nil {
			return err
		}
		if !want(w) {
			return fmt.Errorf("it says %+v", w)
		}
		return nil
	})
	return w
}

func causedBy(cause string) func(view.Why) bool {
	return func(w view.Why) bool { return w.Cause == cause }
}

// whyFabric starts headquarters, a province, and a city whose registry is a Harbor with a project without
// free space. app/web:1 is everywhere, team/app:1 is not in the city.
func whyFabric(t *testing.T) (hq, gd, sz *site, harbor *fakeRegistry) {
	t.Helper()
	harbor = serveFake(t, "harbor", harbortest.Config{Knobs: harbortest.Knobs{DeleteRight: true}})
	harbor.SetProject("team", harbortest.Project{Quota: 2048})
	sites := start(t, spec{name: "hq-a", group: "hq", counted: true}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz", extra: harbor.extra})
	hq, gd, sz = sites["hq-a"], sites["gd-a"], sites["sz-a"]
	waitServes(t, gd, "app/web:1", push(t, hq, "app/web:1", image(t, 64<<10, 2)))
	waitServes(t, gd, "team/app:1", push(t, hq, "team/app:1", image(t, 64<<10, 2)))
	return hq, gd, sz, harbor
}

// watchEvents reads an agent's server-sent events until the test ends.
func (s *site) watchEvents(feeds string) <-chan string {
	s.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	s.t.Cleanup(cancel)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+s.http+"/api/v1/watch?"+feeds, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	if resp.StatusCode != http.StatusOK {
		s.t.Fatalf("watching %s: %s", feeds, resp.Status)
	}
	frames := make(chan string, 1000)
	go func() {
		defer close(frames)
		defer resp.Body.Close()
		lines := bufio.NewScanner(resp.Body)
		lines.Buffer(nil, 1<<20)
		for lines.Scan() {
			if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok {
				select {
				case frames <- data:
				case <-ctx.Done():
					return
				}
			}
		}
	}()
	return frames
}

// sees waits for a frame that contains all given words.
func sees(t testing.TB, what string, frames <-chan string, words ...string) {
	t.Helper()
	eventually(t, what, func() error {
		for {
			select {
			case f, ok := <-frames:
				if !ok {
					t.Fatalf("%s: the stream has ended", what)
				}
				plain(t, what, []byte(f))
				if !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(f, w) }) {
					return nil
				}
			default:
				return errors.New("not yet")
			}
		}
	})
}

// requireLocalStatus checks what an agent reports if its group has no root: what it knows itself, why there is no
// more, and that the answer is incomplete. A push at its registry waits to be published.
func (s *site) requireLocalStatus(ref, lost string) {
	s.t.Helper()
	eventually(s.t, s.name+" draws what it knows", func() error {
		out, errs, code := s.ctlWithStderr("tree", "-o", "json")
		var tree view.Tree
		if err := json.Unmarshal(out, &tree); err != nil {
			return err
		}
		states := map[string]string{}
		for _, m := range tree.Groups[0].Members {
			states[m.Site] = m.State
		}
		if code != 1 || tree.NoRoot == "" || tree.Groups[0].State != "degraded" || states[s.name] != "degraded" || states[lost] != "unknown" {
			return fmt.Errorf("exit %d: %s", code, out)
		}
		return checkContains(string(errs), "the output shows only what this agent knows itself: group hq has no root now: ", lost)
	})
	out, _, code := s.ctlWithStderr("where", ref, "-o", "json")
	var where view.Where
	if err := json.Unmarshal(out, &where); err != nil || code != 1 || where.NoRoot == "" {
		s.t.Fatalf("where: %v, exit %d: %s", err, code, out)
	}
	for _, at := range where.Sites {
		if want := map[bool]string{true: "delivered", false: "unknown"}[at.Site == s.name]; at.State != want {
			s.t.Errorf("where: %s at %s, want %s", at.State, at.Site, want)
		}
	}
	if _, errs, code := s.ctlWithStderr("where", "app/none:1"); code != 1 || !strings.Contains(string(errs), "has no root now") {
		s.t.Errorf("where of what is not here: exit %d: %s", code, errs)
	}
	if w := s.waitWhy(ref, s.name, func(view.Why) bool { return true }); w.State != "delivered" {
		s.t.Errorf("why, of itself: %+v", w)
	}
	if w := s.waitWhy(ref, lost, func(view.Why) bool { return true }); w.Cause != "no-root" || !strings.Contains(w.Answer, "not known here") || !strings.Contains(w.Mend, "start the members of hq") {
		s.t.Errorf("why, of another: %+v", w)
	}
	for _, name := range []string{"hq", lost, ref} {
		if err := checkContains(s.mustCtl("describe", name), "only what "+s.name+" knows itself: group hq has no root now"); err != nil {
			s.t.Error(err)
		}
	}
	sees(s.t, "the page says so", s.watchEvents("feed=tree"), `"!limits":{"noRoot":"group hq has no root now`)
}

// waitRefFailed waits until where reports that a ref failed at a site, with the given words and the time of the next
// attempt.
func waitRefFailed(t testing.TB, hq *site, at, ref string, words ...string) {
	t.Helper()
	eventually(t, ref+" is said to fail at "+at, func() error {
		var w struct {
			Sites []struct {
				Site, State, Reason string
				NextAttempt         time.Time
				Attempts            int
			}
		}
		out, err := hq.getDocument(&w, "where", "ref", ref)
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
			return checkContains(s.Reason, words...)
		}
		return fmt.Errorf("no such site: %s", out)
	})
}

// waitSiteState waits until tree reports a state for a site, with a reason that contains the given words.
func waitSiteState(t testing.TB, hq *site, at, state string, words ...string) {
	t.Helper()
	eventually(t, "tree says "+state+" of "+at, func() error {
		var tree struct {
			Groups []struct {
				Members []struct{ Site, State, Reason, Error string }
			}
		}
		out, err := hq.getDocument(&tree, "tree")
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
				return checkContains(m.Reason+" ("+m.Error+")", words...)
			}
		}
		return fmt.Errorf("no such site: %s", out)
	})
}

type conflictDoc struct {
	Conflicts []struct {
		Ref, Reason string
		Winner, Now struct {
			Digest, Site string
			PushedAt     time.Time
		}
		Loser struct{ Digest, Site string }
	}
}

// waitDeliveredEverywhere waits until all sites report a ref as delivered, so that nothing more is transferred for it.
func (s *site) waitDeliveredEverywhere(ref, digest string) {
	s.t.Helper()
	eventually(s.t, "all sites have "+ref, func() error {
		sites := s.where(ref)
		if len(sites) == 0 {
			return fmt.Errorf("no site is known")
		}
		for _, w := range sites {
			if w.State != "delivered" || w.Digest != digest {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
}

// waitStaged waits until where reports that sites have the content of a ref and wait for its promotion.
func (s *site) waitStaged(ref string, sites ...string) {
	s.t.Helper()
	eventually(s.t, "the content of "+ref+" is held", func() error {
		states := map[string]whereSite{}
		for _, w := range s.where(ref) {
			states[w.Site] = w
		}
		for _, name := range sites {
			if w := states[name]; w.State != "held" || w.BytesLeft != 0 {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
}
