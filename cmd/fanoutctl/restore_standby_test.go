package main

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

// After a takeover, pipelines push to another registry, but the nodes pull the same name as before.
func TestRestore_FromStandbySaysWhatChanges(t *testing.T) {
	var s standbySite
	s.config = &config.Config{
		Site:     "dr",
		Fabric:   config.Fabric{Advertise: "dr.example.com:7401"},
		Registry: config.Registry{Type: "harbor", URL: "https://harbor.dr.example.com"},
	}
	got := strings.Join(s.adviceForPipelines(), "\n")
	for _, want := range []string{
		"Push to:    https://harbor.dr.example.com",
		"--server dr.example.com:7401",
		"harbor setup --write --url https://harbor.dr.example.com",
		"Keep the old registry's name in your manifests",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in:\n%s", want, got)
		}
	}
}
