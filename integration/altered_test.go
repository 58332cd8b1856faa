package integration

import (
	"bytes"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// mark is the text that an altering link searches for. It is shorter than any frame and occurs completely
// only in the bytes of the blob, so frames stay intact.
const mark = "<<the-marked-layer>>"

// marked returns an image with one layer that consists of marks.
func marked(t testing.TB, size int) ggcr.Image {
	t.Helper()
	b := &bytes.Buffer{}
	for i := 0; b.Len() < size; i++ {
		fmt.Fprintf(b, "%s %d %d\n", mark, i, time.Now().UnixNano())
	}
	return with(t, empty.Image, static.NewLayer(b.Bytes(), types.OCILayer))
}

// alter makes a link change one byte in each of the next n reads that contain a mark; n < 0: in all. It
// returns the number of changes.
func (p *proxy) alter(n int64) *atomic.Int64 {
	var done atomic.Int64
	harm := func(b []byte) bool {
		if i := bytes.Index(b, []byte(mark)); i >= 0 && (n < 0 || done.Load() < n) {
			done.Add(1)
			b[i+len(mark)/2] ^= 1
		}
		return true
	}
	p.harm.Store(&harm)
	return &done
}

func (p *proxy) heal() { p.harm.Store(nil) }

// entire waits until a site shows a digest under a tag and all content below it matches its digests.
func entire(t testing.TB, s *site, repo, tag, digest string) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s shows %s:%s", s.name, repo, tag), func() error {
		body, _, err := s.read(repo, "manifests", tag)
		if err != nil {
			return err
		}
		if got := digestOf(body); got != digest {
			return fmt.Errorf("it shows %s", got)
		}
		_, err = s.all(repo, tag)
		return err
	})
}
