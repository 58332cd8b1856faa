package replication

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

const hqURL, gdURL = "https://hq.example.com", "https://gd.example.com"

var errCut = errors.New("the connection was cut")

// world is a Harbor and a fabric in memory. The site hq-a is beside that Harbor, and gd-a beside the destination
// of its rules. Both are in shadow mode.
type world struct {
	Migration
	t      *testing.T
	harbor *harbortest.Harbor

	images  []string
	pending [][]string        // the pages that gd-a reports
	omitted uint64            // how many more it has
	shown   map[string]string // what its registry shows now
	delay   time.Duration     // until it learns of a change
	away    bool

	mu        sync.Mutex
	calls     int
	cutAt     int // the number of the call that fails; 0: none
	takeovers []catalog.Takeover
	reported  []string // by gd-a
	steps     []string
	notes     []string
}

func newWorld(t *testing.T, list ...harbortest.Rule) *world {
	w := &world{t: t, harbor: harbortest.New(harbortest.Config{NoAccount: true}),
		images: []string{"app/web:1", "base/os:1"}}
	t.Cleanup(w.harbor.Close)
	for _, r := range list {
		r.To, r.Address, r.Deletion = w.harbor, gdURL, true
		w.harbor.AddRule(r)
	}
	w.Migration = Migration{Harbor: w.client(w), Fabric: w, Notify: func(text string) { w.notes = append(w.notes, text) }}
	return w
}

func (w *world) client(transport http.RoundTripper) *harbor.Client {
	c, err := harbor.New(harbor.Config{URL: hqURL, Transport: transport,
		Username: harbortest.Administrator, Password: harbortest.AdministratorPassword})
	if err != nil {
		w.t.Fatal(err)
	}
	return c
}

// call counts a call to Harbor or the fabric, and carries it out. A call that is cut has its effect.
func (w *world) call(effect func()) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	effect()
	if len(w.enabled()) > 0 && len(w.takeovers)+len(w.reported) > 0 {
		w.t.Errorf("Harbor and fanout both deliver after %q", w.steps)
	}
	if w.calls++; w.calls == w.cutAt {
		return errCut
	}
	return nil
}

// direct sends requests to a handler.
type direct struct{ http.Handler }

func (d direct) RoundTrip(r *http.Request) (*http.Response, error) {
	answer := httptest.NewRecorder()
	if r = r.Clone(r.Context()); r.Body == nil {
		r.Body = http.NoBody
	}
	d.ServeHTTP(answer, r)
	return answer.Result(), nil
}

func (w *world) RoundTrip(r *http.Request) (answer *http.Response, err error) {
	if cut := w.call(func() { answer, err = direct{w.harbor}.RoundTrip(r) }); cut != nil {
		return nil, cut
	}
	return answer, err
}

// enabled returns the names of the rules that are enabled.
func (w *world) enabled() (names []string) {
	policies, err := w.client(direct{w.harbor}).Policies(context.Background())
	if err != nil {
		w.t.Error(err)
	}
	for _, p := range policies {
		if p.Enabled {
			names = append(names, p.Name)
		}
	}
	return names
}

func (w *world) Tree(context.Context) (tree *adminv1.TreeResponse, err error) {
	err = w.call(func() {
		hq := &adminv1.TreeMember{Site: "hq-a", State: "synced", Registry: hqURL, Shadow: &treev1.Shadow{}}
		gd := &adminv1.TreeMember{Site: "gd-a", State: "synced", Registry: gdURL,
			Shadow: &treev1.Shadow{TakenOver: slices.Clone(w.reported)}}
		if w.away {
			gd.State = "unreachable"
		}
		tree = &adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{
			{Group: "hq", Members: []*adminv1.TreeMember{hq}},
			{Group: "hq/gd", Parent: "hq", Members: []*adminv1.TreeMember{gd}}}}
	})
	return tree, err
}

func (w *world) Group(context.Context, string) (*adminv1.DescribeResponse, error) {
	return &adminv1.DescribeResponse{}, w.call(func() {})
}

func (w *world) Images(context.Context) (refs []catalog.Ref, err error) {
	for _, text := range w.images {
		repository, tag, _ := strings.Cut(text, ":")
		refs = append(refs, catalog.Ref{Repository: repository, Tag: tag})
	}
	return refs, w.call(func() {})
}

func (w *world) Access(context.Context) (*catalogv1.Access, error) {
	table := &catalogv1.Access{}
	return table, w.call(func() {
		for _, t := range w.takeovers {
			table.Revocations = append(table.Revocations, &catalogv1.Revocation{Id: t.ID()})
		}
	})
}

func (w *world) Pending(_ context.Context, site string, f func(*adminv1.PendingResponse)) error {
	if site != "gd-a" {
		return nil
	}
	for _, refs := range w.pending {
		page := &adminv1.PendingResponse{Site: site, RefsTotal: uint64(len(slices.Concat(w.pending...))) + w.omitted}
		for _, ref := range refs {
			page.Refs = append(page.Refs, &adminv1.PendingAtSite{Ref: ref, At: &adminv1.SiteRef{Want: "sha256:new"}})
		}
		f(page)
	}
	return nil
}

func (w *world) ServedDigests(context.Context, string, []string) (map[string]string, error) {
	if w.shown == nil {
		return nil, errCut
	}
	return w.shown, nil
}

func (w *world) Publish(_ context.Context, ref catalog.Ref) error {
	return w.call(func() { w.steps = append(w.steps, "publish "+ref.String()) })
}

func (w *world) TakeOver(_ context.Context, name string, sites, repositories []string) error {
	return w.change("take over "+name, name, sites, repositories)
}

func (w *world) GiveBack(_ context.Context, name string) error {
	return w.change("give back "+name, name, nil, nil)
}

// change replaces a takeover. gd-a reports that after its delay.
func (w *world) change(step, name string, sites, repositories []string) error {
	report := func() {
		w.reported = nil
		for _, t := range w.takeovers {
			w.reported = append(w.reported, t.Rule)
		}
	}
	return w.call(func() {
		w.steps = append(w.steps, step)
		w.takeovers = slices.DeleteFunc(w.takeovers, func(t catalog.Takeover) bool { return t.Rule == name })
		for _, p := range repositories {
			w.takeovers = append(w.takeovers, catalog.Takeover{Rule: name, Sites: sites, Repository: p})
		}
		time.AfterFunc(w.delay, func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			report()
		})
	})
}
