// This file has helpers that read what a site reports: where, why, status, doctor, events and metrics.

package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// waitEvents waits until the site's events contain all words.
func (s *site) waitEvents(words ...string) {
	s.t.Helper()
	eventually(s.t, "an event at "+s.name, func() error {
		events, err := s.get("/api/v1/events")
		return errors.Join(err, checkContains(events, words...))
	})
}

// get reads a page of the agent.
func (s *site) get(page string) (string, error) {
	resp, err := s.http.Get("http://" + s.addr(7402) + page)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s of %s: %s: %s", page, s.name, resp.Status, body)
	}
	return string(body), err
}

// getDocument reads a document of the HTTP API. fanoutctl prints the same with -o json.
func getDocument[T any](s *site, page string) (doc T, err error) {
	body, err := s.get("/api/v1/" + page)
	if err != nil {
		return doc, err
	}
	err = json.Unmarshal([]byte(body), &doc)
	return doc, err
}

// metric returns the value of a metric, and reports whether it exists.
func (s *site) metric(name string) (float64, bool) {
	s.t.Helper()
	body, err := s.get("/metrics")
	must(s.t, err)
	for line := range strings.Lines(body) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			f, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			must(s.t, err)
			return f, true
		}
	}
	return 0, false
}

// waitRefStatus waits until what the site reports about a ref at a site is as wanted.
func (s *site) waitRefStatus(ref, at string, want func(view.Site) error) {
	s.t.Helper()
	eventually(s.t, "where "+ref+" at "+at, func() error {
		doc, err := getDocument[view.Where](s, "where?ref="+ref)
		for _, w := range doc.Sites {
			if w.Site != at {
				continue
			}
			if err := want(w); err != nil {
				return fmt.Errorf("%w: %+v", err, w)
			}
			return nil
		}
		return errors.Join(err, errors.New("the site is not listed"))
	})
}

// inState wants a state, for a reason that contains all words.
func inState(state string, words ...string) func(view.Site) error {
	return func(w view.Site) error {
		if w.State != state {
			return fmt.Errorf("it is not %s", state)
		}
		return checkContains(w.Reason, words...)
	}
}

// waitDeliveredEverywhere waits until the site reports that all sites have a digest under a ref.
func (s *site) waitDeliveredEverywhere(ref, digest string) {
	s.t.Helper()
	eventually(s.t, "all sites have "+ref, func() error {
		doc, err := getDocument[view.Where](s, "where?ref="+ref)
		if len(doc.Sites) == 0 {
			return errors.Join(err, errors.New("no site is known"))
		}
		for _, w := range doc.Sites {
			if w.State != "delivered" || w.Digest != digest {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
}

// waitSiteState waits until the site reports a state of a site, for a reason that contains all words.
func (s *site) waitSiteState(at, state string, words ...string) {
	s.t.Helper()
	eventually(s.t, "tree says "+state+" of "+at, func() error {
		tree, err := getDocument[view.Tree](s, "tree")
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
		return errors.Join(err, errors.New("the site is not listed"))
	})
}

func (s *site) requireNoConflicts() {
	s.t.Helper()
	if got, err := s.admin.Conflicts(s.t.Context(), &adminv1.ConflictsRequest{}); err != nil || len(got.GetConflicts()) > 0 {
		s.t.Errorf("conflicts: %v, %v", got, err)
	}
}

// status returns what fanoutctl status makes of the tree of a group.
func (s *site) status(group string) view.Status {
	s.t.Helper()
	stream, err := s.admin.Tree(s.t.Context(), &adminv1.TreeRequest{Group: group})
	must(s.t, err)
	r, err := stream.Recv()
	must(s.t, err)
	return view.StatusOf(view.TreeOf(r), view.Rollouts{}, view.Conflicts{}, view.Deletions{})
}

// requireProblem waits for a problem, and checks its severity and some words of its ID and its summary.
func (s *site) requireProblem(cause string, severity view.Severity, words ...string) {
	s.t.Helper()
	p := s.waitForProblem(cause)
	if err := checkContains(p.ID+" "+p.Summary, words...); err != nil || p.Severity != severity {
		s.t.Errorf("want the severity %s and %q: %+v", severity, words, p)
	}
}

// waitProblemMetrics waits until the site's metrics have exactly these problems, given by their labels.
func (s *site) waitProblemMetrics(want ...string) {
	s.t.Helper()
	eventually(s.t, fmt.Sprint("the problems are ", want), func() error {
		body, err := s.get("/metrics")
		var got []string
		for line := range strings.Lines(body) {
			if labels, ok := strings.CutPrefix(line, "fanout_problems{"); ok && !strings.Contains(line, `"advice"`) {
				got = append(got, strings.TrimSuffix(labels, "} 1\n"))
			}
		}
		if err == nil && !slices.Equal(got, want) {
			return fmt.Errorf("they are %q", got)
		}
		return err
	})
}

// waitForProblem waits until the site lists a problem with a cause, and returns it.
func (s *site) waitForProblem(cause string) (found view.Problem) {
	s.t.Helper()
	eventually(s.t, "there is the problem "+cause, func() error {
		all := s.agent.listedProblems()
		i := slices.IndexFunc(all, func(p view.Problem) bool { return p.Cause == cause })
		if i < 0 {
			return fmt.Errorf("the problems are %+v", all)
		}
		found = all[i]
		return nil
	})
	return found
}

// requireRetryPause fails the test unless a site waits for at least d after each attempt to deliver a ref that
// was refused with Retry-After. Its log tells attempts apart, each of which has several requests.
func (s *site) requireRetryPause(ref string, d time.Duration) {
	s.t.Helper()
	found := false
	for line := range strings.Lines(s.log.String()) {
		var x struct {
			Ref, Error string
			Retry      time.Duration `json:"retry_in"`
		}
		if json.Unmarshal([]byte(line), &x) != nil || x.Ref != ref || x.Retry == 0 || !strings.Contains(x.Error, "retry after") {
			continue
		}
		if found = true; x.Retry < d {
			s.t.Errorf("asks again after %s, in spite of Retry-After: %s", x.Retry, d)
		}
	}
	if !found {
		s.t.Errorf("%s has logged no refusal of %s", s.name, ref)
	}
}

// failsWith wants a failure whose reason contains all words, and that is tried again.
func failsWith(words ...string) func(view.Site) error {
	return func(w view.Site) error {
		waits := w.State == "failed" && w.NextAttempt != nil
		again := w.State == "delivering" && w.NextAttempt == nil // the next attempt has begun, and the registry hangs
		if !waits && !again || w.Attempts == 0 {
			return errors.New("it has not failed")
		}
		return checkContains(w.Reason, words...)
	}
}

// checkWarnings returns an error unless doctor names just these likely mistakes.
func (s *site) checkWarnings(want ...string) error {
	answers, err := s.admin.Doctor(s.t.Context(), &adminv1.DoctorRequest{})
	must(s.t, err)
	r, err := answers.Recv()
	must(s.t, err)
	var warned []string
	for _, c := range r.GetChecks() {
		if c.GetName() == "likely mistakes" && c.GetState() == "warn" {
			warned = append(warned, c.GetDetail())
		}
	}
	if len(warned) != len(want) {
		return fmt.Errorf("doctor warns of %q", warned)
	}
	return checkContains(strings.Join(warned, "\n"), want...)
}

// metricName finds a metric's name in a description or an expression.
var metricName = regexp.MustCompile(`\bfanout_[a-z_]+\b`)

// quietSite returns the configuration of an agent that is created but does not run.
func quietSite(t *testing.T) *config.Config {
	t.Helper()
	raft := agenttest.FreeAddr()
	text := "site: hq-a\ngroup: hq\ndataDir: " + t.TempDir() + "\nraft: {listen: '" + raft + "', members: {hq-a: '" + raft + "'}}\n" +
		"fabric: {listen: '" + agenttest.FreeAddr() + "'}\nhttp: {listen: '" + agenttest.FreeAddr() + "'}\nregistry: {type: embedded, listen: '127.0.0.1:0'}\n"
	cfg, err := config.Parse("test.yaml", []byte(text), func(string) (string, bool) { return "", false })
	must(t, err)
	return cfg
}

// describedMetrics returns an agent and the names of all its metrics, also of those without a value yet.
func describedMetrics(t *testing.T) (*Agent, []string) {
	t.Helper()
	a, err := New(quietSite(t), Options{Version: "test"})
	must(t, err)
	t.Cleanup(func() { _ = a.Close() })
	ch := make(chan *prometheus.Desc)
	go func() { a.Metrics.Describe(ch); close(ch) }()
	var names []string
	for d := range ch {
		if name := metricName.FindString(d.String()); name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) < 40 {
		t.Fatalf("only %q", names)
	}
	problems, err := testutil.GatherAndLint(a.Metrics)
	must(t, err)
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
	return a, names
}

// eventReasons finds the reasons of events in the calls that record them, since no list has them all.
func eventReasons(t *testing.T) map[string]bool {
	reasons := map[string]bool{view.NotKnown: true, view.NotAsked: true, rollout.StepReason("group"): true}
	for _, kind := range rollout.StepKinds {
		reasons[rollout.StepReason(kind)] = true
	}
	for file, f := range parsedFiles(t) {
		ast.Inspect(f, func(n ast.Node) bool {
			if reason := reasonOf(n); reason != nil {
				expr := types.ExprString(reason)
				if text, err := strconv.Unquote(expr); err == nil {
					reasons[text] = true
				} else if !strings.HasPrefix(expr, "StepReason(") && expr != "reason" { // reason is a parameter
					t.Errorf("%s: the reason %s of an event is not written out: add its values to this test", file, expr)
				}
			}
			return true
		})
	}
	return reasons
}

// parsedFiles returns the files of the agent's packages without tests.
func parsedFiles(t *testing.T) map[string]*ast.File {
	t.Helper()
	parsed := map[string]*ast.File{}
	err := filepath.WalkDir(".", func(file string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(file, ".go") && !strings.HasSuffix(file, "_test.go") {
			parsed[file], err = parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		}
		return err
	})
	must(t, err)
	return parsed
}

// reasonOf returns the reason in a call that records an event, or nil for other calls.
func reasonOf(n ast.Node) ast.Expr {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return nil
	}
	switch fn := strings.ToLower(types.ExprString(call.Fun)); {
	case strings.HasSuffix(fn, ".normal"), strings.HasSuffix(fn, ".warning"), strings.HasSuffix(fn, ".reporterror"):
		return call.Args[0]
	case strings.HasSuffix(fn, ".events.add"), strings.HasSuffix(fn, ".events.addsentence"):
		return call.Args[1]
	}
	return nil
}

const registryReady = "/readyz?for=registry"

func (s *site) waitRegistryOffered() {
	s.t.Helper()
	within(s.t, 10*time.Minute, s.name+" offers its registry", func() error { _, err := s.get(registryReady); return err })
}

// requireRegistryHidden checks that a site does not offer its registry for a time.
func (s *site) requireRegistryHidden(long time.Duration) {
	s.t.Helper()
	for end := time.Now().Add(long); time.Now().Before(end); time.Sleep(time.Second) {
		if _, err := s.get(registryReady); err == nil {
			s.t.Fatalf("%s offers its registry", s.name)
		}
	}
}

// receivedBytes returns how many bytes of blobs sites have got from others.
func receivedBytes(sites ...*site) (n float64) {
	for _, s := range sites {
		upstream, _ := s.metric(`fanout_transfer_received_bytes_total{source="upstream"}`)
		member, _ := s.metric(`fanout_transfer_received_bytes_total{source="fellow"}`)
		n += upstream + member
	}
	return n
}

// sumMetric returns the sum of a metric at some sites.
func sumMetric(name string, sites ...*site) (n float64) {
	for _, s := range sites {
		v, _ := s.metric(name)
		n += v
	}
	return n
}

const (
	deltasMade    = `fanout_delta_made_total{result="made"}`
	layersRebuilt = `fanout_delta_layers_total{result="rebuilt"}`
	layersFailed  = `fanout_delta_layers_total{result="failed"}`
)

// member returns a member that matches, as this site lists it.
func (s *site) member(match func(*adminv1.MemberInfo) bool) (found *adminv1.MemberInfo) {
	s.t.Helper()
	until(s.t, "a member is listed", func() bool {
		resp, _ := s.admin.Members(s.t.Context(), &adminv1.MembersRequest{})
		if i := slices.IndexFunc(resp.GetMembers(), match); i >= 0 {
			found = resp.GetMembers()[i]
		}
		return found != nil
	})
	return found
}

func leadsGroup(m *adminv1.MemberInfo) bool { return m.GetRole() == "root" }

// waitNotReady waits until /readyz fails with some words.
func (s *site) waitNotReady(words ...string) {
	s.t.Helper()
	eventually(s.t, s.name+" is not ready", func() error {
		_, err := s.get("/readyz?verbose")
		return checkContains(fmt.Sprint(err), append(words, "503")...)
	})
}

// countEvents returns how many events of a site have a reason.
func (s *site) countEvents(reason string) int {
	events, err := s.get("/api/v1/events")
	must(s.t, err)
	return strings.Count(events, `"`+reason+`"`)
}

var askMembers = &adminv1.VersionRequest{Members: true, Confirm: true}

// waitAnswersForGroup waits until a client would choose a member of three.
func (s *site) waitAnswersForGroup() {
	s.t.Helper()
	eventually(s.t, s.name+" is ready for clients", func() error {
		v, err := s.admin.Version(s.t.Context(), askMembers)
		if err == nil && (v.GetUnavailable() != "" || len(v.GetMemberAddresses()) != 3) {
			return fmt.Errorf("it says %v", v)
		}
		return err
	})
}

// waitDescription waits until the description of a group has some words, with single spaces between the columns.
func (s *site) waitDescription(group string, words ...string) {
	s.t.Helper()
	eventually(s.t, "describe "+group, func() error {
		d, err := s.admin.Describe(s.t.Context(), &adminv1.DescribeRequest{Name: group})
		if err != nil {
			return err
		}
		return checkContains(strings.Join(strings.Fields(view.DescribeOf(d).Text(view.Style{})), " "), words...)
	})
}

// checkConflictLoser returns an error unless a digest is listed as the loser of a conflict.
func (s *site) checkConflictLoser(loser string) error {
	got, err := s.admin.Conflicts(s.t.Context(), &adminv1.ConflictsRequest{})
	for _, c := range got.GetConflicts() {
		if c.GetLoser().GetDigest() == loser {
			return nil
		}
	}
	return errors.Join(err, fmt.Errorf("%s has lost no conflict: %v", loser, got))
}

// requireWhy checks the answer of why, and its fix.
func (s *site) requireWhy(ref, at string, words ...string) {
	s.t.Helper()
	why, err := s.admin.Why(s.t.Context(), &adminv1.WhyRequest{Ref: ref, Site: at})
	must(s.t, errors.Join(err, checkContains(why.GetAnswer()+" "+why.GetMend()+" "+strings.Join(why.GetNotes(), " "), words...)))
}

// waitDoctorCheck waits until one of doctor's checks has a name, a state and some words.
func (s *site) waitDoctorCheck(name, state string, words ...string) {
	s.t.Helper()
	eventually(s.t, "doctor checks "+name, func() error {
		answers, err := s.admin.Doctor(s.t.Context(), &adminv1.DoctorRequest{})
		must(s.t, err)
		r, err := answers.Recv()
		for err == nil && r.GetSite() != s.name {
			r, err = answers.Recv()
		}
		must(s.t, err)
		for _, c := range r.GetChecks() {
			if c.GetName() == name && c.GetState() == state {
				return checkContains(c.String(), words...)
			}
		}
		return fmt.Errorf("its checks are %v", r)
	})
}

// differences returns what verify finds at a site, and what it says about the repair.
func (s *site) differences(req *adminv1.VerifyRequest) (found []string) {
	s.t.Helper()
	stream, err := s.admin.Verify(s.t.Context(), req)
	for m := (&adminv1.VerifyResponse{}); err == nil; m, err = stream.Recv() {
		if d := m.GetDifference(); d != nil {
			found = append(found, d.String())
		}
	}
	if !errors.Is(err, io.EOF) {
		s.t.Fatal(err)
	}
	return found
}

// groups returns the groups of the tree as a site knows them, by path.
func (s *site) groups() map[string]*adminv1.TreeGroup {
	s.t.Helper()
	stream, err := s.admin.Tree(s.t.Context(), &adminv1.TreeRequest{})
	must(s.t, err)
	tree, err := stream.Recv()
	must(s.t, err)
	byPath := map[string]*adminv1.TreeGroup{}
	for _, g := range tree.GetGroups() {
		byPath[g.GetGroup()] = g
	}
	return byPath
}

// waitSharing waits until the site describes a member as sharing its registry with some others.
func (s *site) waitSharing(member string, with ...string) {
	s.t.Helper()
	eventually(s.t, "describe "+member, func() error {
		resp, err := s.admin.Describe(s.t.Context(), &adminv1.DescribeRequest{Name: "site/" + member})
		if err != nil {
			return err
		}
		if got := resp.GetGroup().GetMembers()[0].GetSharesRegistryWith(); !slices.Equal(got, with) {
			return fmt.Errorf("it shares with %v, want %v", got, with)
		}
		return nil
	})
}

// waitLacksSpace waits until the site says that "c" lacks space for a ref. lacks is the beginning of the figure.
func (s *site) waitLacksSpace(ref, lacks string) {
	s.t.Helper()
	s.waitRefStatus(ref, "c", inState("failed", "is full, and the image needs "+lacks))
}

// listedProblems returns the agent's own list of problems as documents.
func (a *Agent) listedProblems() (all []view.Problem) {
	for _, p := range a.overview.Problems() {
		all = append(all, view.Problem{
			ID: p.ID(), Cause: p.Cause, Args: p.Args, Severity: view.Severity(p.Severity), Subject: view.Subject(p.Subject),
			State: p.State, Since: p.Since, Summary: p.Summary.GetText(), Fix: p.Fix.GetText(), Command: p.Command,
			Affected: p.Affected, Manual: p.Manual(),
		})
	}
	return all
}
