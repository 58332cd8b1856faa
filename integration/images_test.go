package integration

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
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

func gone(t testing.TB, s *site, ref string) error {
	_, err := remote.Head(reference(t, s, ref))
	var te *transport.Error
	if errors.As(err, &te) && te.StatusCode == http.StatusNotFound {
		return nil
	}
	return fmt.Errorf("%s still shows %s (%v)", s.name, ref, err)
}
