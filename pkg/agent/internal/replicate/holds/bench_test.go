package holds

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/cputime"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/tree"
)

// rootNode is a member whose catalog is always current.
type rootNode struct{}

func (rootNode) Roster() tree.Roster        { return tree.Roster{} }
func (rootNode) Sync(context.Context) error { return nil }

// BenchmarkReleaseHolds releases the private holds of the tags of one repository, which were all deleted long ago. The
// processor time includes that of the registry.
func BenchmarkReleaseHolds(b *testing.B) {
	for _, n := range []int{200, 2000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				releaseHolds(b, n)
			}
		})
	}
}

func releaseHolds(b *testing.B, n int) {
	must := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	fake := harbortest.New(harbortest.Config{Knobs: harbortest.Knobs{Plain: true}})
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		if !strings.Contains(r.URL.Path, "/referrers/") {
			fake.ServeHTTP(w, r)
			return
		}
		// The fake would read all manifests of the repository for each such request.
		w.Header().Set("Content-Type", registry.MediaTypeOCIIndex)
		fmt.Fprint(w, `{"schemaVersion":2,"manifests":[]}`)
	}))
	defer server.Close()
	client, err := registry.New(registry.Config{URL: server.URL, Username: fake.Username(),
		Password: func() (string, error) { return fake.Password(), nil }})
	must(err)
	site := parttest.New(b, &config.Config{Site: "hq-a", Group: "hq"})
	site.Desired.BatchSize = n // so that one sweep examines all
	s := &Reconciler{Config: site.Config, Desired: site.Desired, Refs: site.Refs, Node: rootNode{},
		Registry: &local.Registry{Client: client, Store: site.Store, Logger: site.Logger}}
	apply := func(c *catalogv1.Change) {
		at := timestamppb.New(time.Now().AddDate(-1, 0, 0))
		must(site.Catalog.Apply(&catalogv1.Command{Time: at, Changes: []*catalogv1.Change{c}})[0].Err)
	}
	apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}})
	for i := range uint64(n) {
		img, tag := registrytest.NewImage(i), fmt.Sprint(i)
		m := img.Manifest
		registrytest.Push(b, client, registry.HeldRepository, m.Digest, img)
		must(s.Registry.TagHold(b.Context(), registry.HeldRepository, "app", m.Digest, m))
		apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{Revision: 2*i + 1, Repository: "app",
			Tag: tag, Target: &catalogv1.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: int64(len(m.Content))}}}})
		apply(&catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{Revision: 2*i + 2,
			Expect: 2*i + 1, Repository: "app", Tag: tag}}})
	}
	requests.Store(0)
	cputime.Report(b, "release", func() { must(s.Reconcile(b.Context(), false)) })
	b.ReportMetric(float64(requests.Load()), "requests")
	if left, err := s.Registry.Holds(true); len(left) > 0 || err != nil {
		b.Fatalf("%d holds are left: %v", len(left), err)
	}
}
