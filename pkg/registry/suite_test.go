package registry_test

import (
	"testing"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

func TestSuite_Embedded(t *testing.T) {
	e := embedded(t, registry.EmbeddedConfig{})
	registrytest.Suite(t, func(t *testing.T) *registry.Client {
		return client(t, registry.Config{URL: e.URL(), ChunkBytes: 5 << 20})
	}, registrytest.Traits{})
}
