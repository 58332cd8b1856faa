package registry_test

import (
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/validate"

	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/pkg/registry"
)

// TestEmbedded_Probe: a registry serves a valid image under the tags of its own group, in any project.
func TestEmbedded_Probe(t *testing.T) {
	t.Parallel()
	e := embedded(t, registry.EmbeddedConfig{Group: "hq/gd"})
	for _, tt := range []struct {
		repository, group string
		served            bool
	}{
		{probe.Repository, "hq/gd", true},
		{"mirror/hub/library/" + probe.Repository, "hq/gd", true},
		{probe.Repository, "hq", false},
		{probe.Repository, "hq/gd/sz", false},
		{"team/app", "hq/gd", false},
	} {
		ref, err := name.ParseReference(e.Addr().String() + "/" + tt.repository + ":" + probe.NewTag(tt.group))
		must(t, err)
		index, err := remote.Index(ref, remote.WithContext(t.Context()))
		if served := err == nil; served != tt.served {
			t.Errorf("%+v: %v", tt, err)
		} else if served {
			must(t, validate.Index(index, validate.Fast))
		}
	}
}
