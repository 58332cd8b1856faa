package holds

import (
	"fmt"
	"net/http/httptest"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// startWorkloads returns a site whose cluster runs one image of each repository. deploy replaces one of them, and returns
// the number of requests that its hold has taken.
func startWorkloads(t testing.TB, repos, tags uint64) (deploy func() (requests int)) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	fake := harbortest.New(harbortest.Config{Knobs: harbortest.Knobs{Plain: true}})
	server := httptest.NewServer(fake)
	t.Cleanup(server.Close)
	client, err := registry.New(registry.Config{URL: server.URL, Username: fake.Username(),
		Password: func() (string, error) { return fake.Password(), nil }})
	must(err)
	site := parttest.New(t, &config.Config{Site: "hq-a", Group: "hq"})
	r := &Reconciler{Config: site.Config, Desired: site.Desired, Refs: site.Refs, Names: &naming.Names{},
		Registry: &local.Registry{Client: client, Store: site.Store, Logger: site.Logger}}
	apply := func(c *catalogv1.Change) {
		must(site.Catalog.Apply(&catalogv1.Command{Level: catalog.FeatureLevel, Changes: []*catalogv1.Change{c}})[0].Err)
	}
	apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}})
	for i := range tags {
		target := &catalogv1.Descriptor{MediaType: registry.MediaTypeOCIIndex, Digest: registry.DigestOf(fmt.Append(nil, i)), Size: 1}
		apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
			Revision: i + 1, Repository: fmt.Sprint("app/", i%repos), Tag: fmt.Sprint(i), Target: target}}})
	}
	cluster, next := &catalogv1.Cluster{Name: "east"}, uint64(0)
	deploy = func() int {
		repo, img := fmt.Sprint("app/", next%repos), registrytest.NewImage(next)
		next++
		registrytest.Push(t, client, repo, img.Manifest.Digest, img)
		cluster.Images = append(cluster.Images, &catalogv1.ClusterImage{Repository: repo, Digest: img.Manifest.Digest})
		if next > repos {
			cluster.Images = cluster.Images[1:]
		}
		fake.Requests() // forgets them
		apply(&catalogv1.Change{Kind: &catalogv1.Change_NoteCluster{NoteCluster: &catalogv1.NoteCluster{Cluster: cluster}}})
		must(r.holdInUse(t.Context(), func(string) bool { return false }))
		if fake.Tag(repo, local.HoldTag(img.Manifest.Digest)) == "" {
			t.Fatalf("the image of %s has no hold", repo)
		}
		return len(fake.Requests())
	}
	for range repos {
		deploy()
	}
	return deploy
}

func TestChangedCluster_AsksOnlyForTheNewImage(t *testing.T) {
	if requests := startWorkloads(t, 20, 100)(); requests > 6 {
		t.Errorf("one new image has taken %d requests", requests)
	}
}

// BenchmarkChangedCluster replaces one of 200 workloads at a site with 100,000 tags. The time includes the push of the image.
func BenchmarkChangedCluster(b *testing.B) {
	deploy := startWorkloads(b, 200, 100_000)
	for b.Loop() {
		b.ReportMetric(float64(deploy()), "requests")
	}
}
