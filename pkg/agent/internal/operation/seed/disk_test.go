package seed

import (
	"bytes"
	"errors"
	"io"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// oneFile is a client whose disk has one file.
type oneFile struct {
	importStream
	content []byte
	asked   *seedv1.ImportSeedResponse
}

func (f *oneFile) Send(m *seedv1.ImportSeedResponse) error { f.asked = m; return nil }

func (f *oneFile) Recv() (*seedv1.ImportSeedRequest, error) {
	return &seedv1.ImportSeedRequest{Data: f.content[f.asked.GetOffset():][:f.asked.GetLength()]}, nil
}

// TestBlob: an upload may go back to any offset, and never gets the end of a damaged blob.
func TestBlob(t *testing.T) {
	content := registrytest.Bytes(1, 2*partSize+100)
	size, file := int64(len(content)), &oneFile{content: bytes.Clone(content)}
	b := &blob{ctx: t.Context(), disk: &disk{stream: file}, desc: &catalogv1.Descriptor{Digest: registry.DigestOf(content), Size: size}}
	read := func(from, to int64) ([]byte, error) { return io.ReadAll(io.NewSectionReader(b, from, to-from)) }
	for _, r := range [][2]int64{{0, partSize + 7}, {5, size}, {partSize + 3, size}} {
		if got, err := read(r[0], r[1]); err != nil || !bytes.Equal(got, content[r[0]:r[1]]) {
			t.Errorf("range %v: %d bytes, %v", r, len(got), err)
		}
	}
	file.content[3]++
	if got, err := read(0, size); !errors.Is(err, registry.ErrDigest) || len(got) == len(content) {
		t.Errorf("a damaged blob gives %d of %d bytes, and %v", len(got), size, err)
	}
}
