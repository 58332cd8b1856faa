package registry_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/fanout-io/fanout/pkg/registry"
)

// pusher is a client that pushes, moves and deletes its own tags. All pushers share the layers.
type pusher struct {
	id      int
	url     string
	rand    *rand.Rand
	refused *atomic.Int64
}

func (p *pusher) image() (v1.Image, error) {
	img := v1.Image(empty.Image)
	for range 1 + p.rand.IntN(3) {
		l := static.NewLayer(layer(p.rand.Uint64N(24)), types.OCILayer)
		var err error
		if img, err = mutate.AppendLayers(img, l); err != nil {
			return nil, err
		}
	}
	return mutate.MediaType(img, types.OCIManifestSchema1), nil
}

// push repeats a failed push, as a person would.
func (p *pusher) push(ctx context.Context, ref name.Tag, index bool) error {
	img, err := p.image()
	if err != nil {
		return err
	}
	opts := []remote.Option{remote.WithContext(ctx),
		remote.WithRetryBackoff(remote.Backoff{Duration: time.Millisecond, Steps: 3})}
	for try := 0; ; try++ {
		if index {
			second, err := p.image()
			if err != nil {
				return err
			}
			err = remote.WriteIndex(ref, mutate.AppendManifests(empty.Index, mutate.IndexAddendum{Add: img},
				mutate.IndexAddendum{Add: second}), opts...)
			if err == nil || try == 100 {
				return err
			}
		} else if err := remote.Write(ref, img, opts...); err == nil || try == 100 {
			return err
		}
		p.refused.Add(1)
	}
}

func (p *pusher) run(t *testing.T, c *registry.Client, steps int) map[string]bool {
	tags := map[string]bool{}
	for range steps {
		repo, tag := fmt.Sprintf("race/r%d", p.rand.IntN(3)), fmt.Sprintf("p%d-%d", p.id, p.rand.IntN(4))
		ref, err := name.NewTag(p.url + "/" + repo + ":" + tag)
		if err != nil {
			t.Error(err)
			return tags
		}
		if tags[repo+":"+tag] && p.rand.IntN(4) == 0 {
			if err := c.DeleteTag(t.Context(), repo, tag); err != nil {
				t.Error(err)
			}
			delete(tags, repo+":"+tag)
			continue
		}
		if err := p.push(t.Context(), ref, p.rand.IntN(3) == 0); err != nil {
			t.Errorf("pushing %s: %v", ref, err)
			return tags
		}
		tags[repo+":"+tag] = true
		whole(t, c, repo, tag)
	}
	return tags
}

// Clients push, move and delete tags while garbage is collected continuously and without a grace period. A
// push may have to be repeated, but the image of a tag is always complete.
func TestCollect_WhileClientsPush_Long(t *testing.T) {
	const pushers = 4
	dir := t.TempDir()
	e := embedded(t, registry.EmbeddedConfig{Dir: dir})
	c := client(t, registry.Config{URL: e.URL()})
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	steps := 25 // more than a pusher has tags, so that there is garbage
	if testing.Short() {
		steps = 5
	}
	var refused atomic.Int64
	var wg sync.WaitGroup
	tags := make([]map[string]bool, pushers)
	for i := range pushers {
		wg.Add(1)
		go func() {
			defer wg.Done()
			p := &pusher{id: i, url: e.Addr().String(), rand: rand.New(rand.NewPCG(seed, uint64(i))),
				refused: &refused}
			tags[i] = p.run(t, c, steps)
		}()
	}
	pushed := make(chan struct{})
	go func() { wg.Wait(); close(pushed) }()
	var sum registry.Collection
	runs := 0
	for done := false; !done; runs++ {
		select {
		case <-pushed:
			done = true // one more time
		default:
		}
		got, err := e.Collect(t.Context())
		if err != nil {
			t.Error(err)
		}
		sum.Blobs, sum.Links, sum.Manifests = sum.Blobs+got.Blobs, sum.Links+got.Links,
			sum.Manifests+got.Manifests
	}
	age(t, dir, grace)
	got := collect(t, e)
	sum.Blobs, sum.Manifests = sum.Blobs+got.Blobs, sum.Manifests+got.Manifests
	n := 0
	for _, mine := range tags {
		for id := range mine {
			repo, tag, _ := strings.Cut(id, ":")
			whole(t, c, repo, tag)
			n++
		}
	}
	t.Logf("%d collections took %d blobs, %d links and %d manifests; %d tags at the end; %d pushes were done "+
		"again", runs, sum.Blobs, sum.Links, sum.Manifests, n, refused.Load())
	// In a short run there may be no garbage.
	if n == 0 || !testing.Short() && (sum.Blobs == 0 || sum.Manifests == 0) {
		t.Error("nothing happened")
	}
}
