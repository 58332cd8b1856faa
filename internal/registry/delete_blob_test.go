package registry_test

import (
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

func TestHarbor_DeleteBlobIsNeverSent(t *testing.T) {
	_, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{DeleteRight: true}})
	img := registrytest.NewImage(1, registrytest.Bytes(1, 100))
	registrytest.Push(t, c, repo, "v1", img)
	digest := registry.DigestOf(registrytest.Bytes(1, 100))
	wantIs(t, c.DeleteBlob(t.Context(), repo, digest), registry.ErrUnsupported)
	_, err := c.StatBlob(t.Context(), repo, digest)
	must(t, err)
}
