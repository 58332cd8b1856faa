package publish

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// pushDated pushes an image that was built on a day. Virtual time starts in 2000.
func (s *site) pushDated(tag, day string) registry.Manifest {
	config := fmt.Appendf(nil, `{"created":"%sT00:00:00Z","author":%q}`, day, tag)
	content := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"layers":[],"config":{"digest":%q,"size":%d,`+
		`"mediaType":"application/vnd.oci.image.config.v1+json"}}`,
		registry.MediaTypeOCIManifest, registry.DigestOf(config), len(config))
	m := registry.Manifest{MediaType: registry.MediaTypeOCIManifest, Digest: registry.DigestOf(content), Content: content}
	registrytest.Push(s.t, s.client, web.Repository, tag, registrytest.Image{Manifest: m, Blobs: [][]byte{config}})
	return m
}

// play takes steps such as "push 1.0 1999-03-01", and returns the tags, the oldest first.
func (s *site) play(steps string) string {
	ctx := s.t.Context()
	s.apply(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: catalog.LifecycleLevel}}})
	time.Sleep(time.Hour)
	s.baseline = time.Now()
	for step := range strings.SplitSeq(steps, ",") {
		w := strings.Fields(step)
		ref := catalog.Ref{Repository: web.Repository, Tag: w[1]}
		rec, _ := s.Desired.Catalog().Get(ref)
		switch w[0] {
		case "wait":
			d, err := time.ParseDuration(w[1])
			s.must(err)
			time.Sleep(d)
		case "push":
			s.pushDated(ref.Tag, w[2])
		case "old":
			s.pushDated(ref.Tag, w[2])
			s.must(s.Refs.MarkOld(ref.Repository, map[string]bool{ref.Tag: true}, time.Time{}))
		case "index":
			index := registrytest.NewIndex(s.pushDated("child", w[2]))
			s.must(s.client.PutManifest(ctx, ref.Repository, ref.Tag, index))
		case "notify":
			s.Refs.NotePush(ref, refs.Push{At: time.Now()})
		case "publish":
			for _, ref.Tag = range w[1:] {
				digest, err := s.publisher.Registry.Observe(ctx, ref)
				s.must(err)
				_, err = s.publisher.Publish(ctx, ref, digest, nil, "sweep", time.Now())
				s.must(err)
			}
		case "sign":
			signature := &catalogv1.Descriptor{MediaType: registry.MediaTypeOCIManifest, Digest: registry.DigestOf(nil), Size: 1}
			_, err := s.publisher.Propose(ctx, ref, rec, rec.GetTarget(), []*catalogv1.Descriptor{signature}, "", time.Now(), "test")
			s.must(err)
		case "undo":
			rec, err := s.publisher.Unpublish(ctx, ref, rec, "", "test")
			s.must(err)
			_, err = s.publisher.Undo(ctx, rec, "test")
			s.must(err)
		}
	}
	var tags []string
	for _, rec := range slices.Backward(slices.SortedFunc(s.Desired.Catalog().Releases(web.Repository), catalog.CompareAge)) {
		tags = append(tags, rec.GetTag())
	}
	return strings.Join(tags, " ")
}

func TestOrderOfReleases(t *testing.T) {
	const (
		dated = "push 2.0 1999-03-01, push 1.9 1999-04-01, "
		ko    = "push 1.10 1970-01-01, push 1.9 1980-01-01, push 1.8 2030-05-05, "
	)
	for name, c := range map[string]struct{ steps, want string }{
		"dates":           {dated + "publish 1.9 2.0", "2.0 1.9"},
		"an index":        {dated + "index 1.0 1999-03-15, publish 1.0 1.9 2.0", "2.0 1.0 1.9"},
		"a notification":  {dated + "notify 2.0, publish 2.0 1.9", "1.9 2.0"},
		"the same second": {"push b 1999-03-01, push a 1999-03-01, notify b, notify a, publish b a, sign b", "b a"},
		"versions":        {ko + "publish 1.9 1.10 1.8", "1.8 1.9 1.10"},
		"a later fix":     {ko + "publish 1.10, wait 24h, publish 1.9", "1.10 1.9"},
		"no versions":     {"push b 1970-01-01, push a 1970-01-01, publish b a", "b a"},
		"a new push without a date": {
			"old 2.0 1999-03-01, push 1.0 1970-01-01, publish 1.0 2.0", "2.0 1.0"},
		"one date for all": {
			"push 1.1 1999-03-01, push 1.2 1999-04-01, push 1.3 1999-03-01, publish 1.1 1.2, wait 24h, publish 1.3",
			"1.1 1.2 1.3"},
		"old tags with one date": {"old 1.10 1999-03-01, old 1.9 1999-03-01, publish 1.10 1.9", "1.9 1.10"},
		"old tags that lost their dates": {
			"old 1.8 1999-03-01, old 1.9 1970-01-01, old 1.10 1970-01-01, publish 1.10 1.9 1.8", "1.8 1.9 1.10"},
		"old tags that got dates": {
			"old 1.8 1970-01-01, old 1.9 1970-01-01, old 1.10 1999-03-01, publish 1.9 1.8 1.10", "1.8 1.9 1.10"},
		"an old tag between dates": {
			"old 1 1999-03-01, old 2 1970-01-01, old 3 1999-05-01, publish 1 3 2", "1 2 3"},
		"a signature and an undo": {dated + "publish 1.9 2.0, wait 1h, sign 2.0, undo 2.0", "2.0 1.9"},
	} {
		t.Run(name, func(t *testing.T) {
			withRegistry(t, world.Plain, func(t *testing.T, s *site) {
				if got := s.play(c.steps); got != c.want {
					t.Errorf("the order is %s, want %s", got, c.want)
				}
			})
		})
	}
}

func TestHarborTellsThePushTime(t *testing.T) {
	for right, want := range map[bool]string{true: "2.0 1.9", false: "1.9 2.0"} {
		withRegistry(t, harbortest.Knobs{ArtifactRight: right}, func(t *testing.T, s *site) {
			s.harbor.SetProject("shop", harbortest.Project{})
			client, err := registry.New(registry.Config{
				URL: s.harbor.URL, Type: registry.TypeHarbor, Transport: s.host.Env().Transport(),
				Username: s.harbor.Username(), Password: func() (string, error) { return s.harbor.Password(), nil },
			})
			s.must(err)
			t.Cleanup(client.CloseIdleConnections)
			s.publisher.Registry.Client = client
			if got := s.play("old 2.0 1999-04-01, wait 1s, old 1.9 1999-03-01, publish 1.9 2.0"); got != want {
				t.Errorf("with the right to read artifacts %v, the order is %s, want %s", right, got, want)
			}
		})
	}
}
