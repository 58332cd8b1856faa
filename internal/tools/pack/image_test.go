package main

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

// TestImage: the image is complete, has a user and labels, and is the same each time.
func TestImage(t *testing.T) {
	t.Parallel()
	write := func() v1.IndexManifest {
		t.Helper()
		r := release{dir: t.TempDir(), version: "v1.4.0", archs: []string{"amd64", "arm64"}, commit: "851bf69a", time: time.Unix(1e9, 0).UTC()}
		for _, file := range []string{"licenses.txt", "fanout.spdx.json", "linux-amd64/fanoutd", "linux-amd64/fanoutctl", "linux-arm64/fanoutd", "linux-arm64/fanoutctl"} {
			path := filepath.Join(r.dir, file)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if err := r.image(); err != nil {
			t.Fatal(err)
		}
		all, err := layout.ImageIndexFromPath(filepath.Join(r.dir, "image"))
		if err != nil {
			t.Fatal(err)
		}
		if err := validate.Index(all); err != nil {
			t.Error(err)
		}
		content, err := all.IndexManifest()
		if err != nil || len(content.Manifests) != 1 {
			t.Fatalf("%v, %v", content, err)
		}
		index, err := all.ImageIndex(content.Manifests[0].Digest)
		if err != nil {
			t.Fatal(err)
		}
		platforms, err := index.IndexManifest()
		if err != nil || len(platforms.Manifests) != len(r.archs) {
			t.Fatalf("%v, %v", platforms, err)
		}
		for i, arch := range r.archs {
			image, err := index.Image(platforms.Manifests[i].Digest)
			if err != nil {
				t.Fatal(err)
			}
			config, err := image.ConfigFile()
			if err != nil || config.Architecture != arch || platforms.Manifests[i].Platform.Architecture != arch ||
				config.Config.User != "65532:65532" || config.Config.Labels["org.opencontainers.image.revision"] != r.commit {
				t.Errorf("%s: %+v, %v", arch, config, err)
			}
		}
		return *content
	}
	if a, b := write(), write(); a.Manifests[0].Digest != b.Manifests[0].Digest {
		t.Errorf("two images of the same commit: %v and %v", a.Manifests[0].Digest, b.Manifests[0].Digest)
	}
	if !x509.NewCertPool().AppendCertsFromPEM(authorities()) {
		t.Error("the image has no authorities")
	}
}
