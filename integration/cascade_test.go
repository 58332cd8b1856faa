package integration

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

func reference(t testing.TB, s *site, ref string) name.Reference {
	t.Helper()
	r, err := name.ParseReference(s.reg+"/"+ref, name.Insecure)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func image(t testing.TB, size, layers int64) ggcr.Image {
	t.Helper()
	img, err := random.Image(size, layers, random.WithSource(newSource()))
	if err != nil {
		t.Fatal(err)
	}
	return img
}

type source struct{ *rand.Rand }

func (s source) Seed(int64)   {}
func (s source) Int63() int64 { return s.Int64() }

func newSource() source { return source{rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))} }

func push(t testing.TB, s *site, ref string, img ggcr.Image) string {
	t.Helper()
	if err := remote.Write(reference(t, s, ref), img); err != nil {
		t.Fatal(err)
	}
	d, err := img.Digest()
	if err != nil {
		t.Fatal(err)
	}
	return d.String()
}

// shows waits until a site's registry shows a digest under a ref, and checks that all content below it is
// there and correct.
func shows(t testing.TB, s *site, ref, digest string) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s shows %s", s.name, ref), func() error { return head(t, s, ref, digest) })
	intact(t, s, reference(t, s, ref).Context().RepositoryStr(), digest)
}

func TestKilledAgentCatchesUp(t *testing.T) {
	t.Parallel()
	sites := start(t,
		spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"},
		spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"},
	)
	sites["gd-a"].kill()
	digests := map[string]string{}
	for i := range 4 {
		ref := fmt.Sprintf("app/web:%d", i)
		digests[ref] = push(t, sites["hq-a"], ref, image(t, 1<<18, 2))
	}
	sites["hq-c"].kill()
	sites["gd-a"].start()
	for ref, digest := range digests {
		shows(t, sites["sz-a"], ref, digest)
		shows(t, sites["hq-b"], ref, digest)
	}
	sites["hq-c"].start()
	for ref, digest := range digests {
		shows(t, sites["hq-c"], ref, digest)
	}
}
