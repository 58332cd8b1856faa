package main

import (
	"archive/tar"
	"bytes"
	"encoding/pem"
	"io"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// user runs the agent in a container.
const user = 65532

// image writes the container image of all architectures as an OCI layout.
func (r release) image() error {
	labels := map[string]string{
		"org.opencontainers.image.title":         "fanout",
		"org.opencontainers.image.description":   "Keeps the container registries of many regions equal",
		"org.opencontainers.image.url":           "https://github.com/fanout-io/fanout",
		"org.opencontainers.image.source":        "https://github.com/fanout-io/fanout",
		"org.opencontainers.image.documentation": "https://github.com/fanout-io/fanout/tree/main/docs",
		"org.opencontainers.image.licenses":      "Apache-2.0",
		"org.opencontainers.image.version":       r.version,
		"org.opencontainers.image.created":       r.time.Format("2006-01-02T15:04:05Z"),
	}
	if r.commit != "" {
		labels["org.opencontainers.image.revision"] = r.commit
	}
	index := mutate.IndexMediaType(empty.Index, types.OCIImageIndex)
	for _, arch := range r.archs {
		img, err := r.imageFor(arch, labels)
		if err != nil {
			return err
		}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: img,
			Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: arch}}})
	}
	index = mutate.Annotations(index, labels).(v1.ImageIndex)
	path, err := layout.Write(filepath.Join(r.dir, "image"), empty.Index)
	if err != nil {
		return err
	}
	return path.AppendIndex(index, layout.WithAnnotations(map[string]string{"org.opencontainers.image.ref.name": r.version}))
}

func (r release) imageFor(arch string, labels map[string]string) (v1.Image, error) {
	files, err := r.files(arch)
	if err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files)), nil },
		tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return nil, err
	}
	created := v1.Time{Time: r.time}
	img := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	img, err = mutate.ConfigFile(img, &v1.ConfigFile{
		OS: "linux", Architecture: arch, Created: created, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{
			User:       "65532:65532",
			Env:        []string{"PATH=/usr/bin", "HOME=/var/lib/fanoutd"},
			Entrypoint: []string{"fanoutd"},
			Cmd:        []string{"--config", "/etc/fanout/fanoutd.yaml"},
			Labels:     labels,
			ExposedPorts: map[string]struct{}{
				"5000/tcp": {}, "7400/tcp": {}, "7401/tcp": {}, "7402/tcp": {},
			},
		},
	})
	if err != nil {
		return nil, err
	}
	return mutate.Append(img, mutate.Addendum{Layer: layer, History: v1.History{Created: created, CreatedBy: "make package"}})
}

// files returns the file system of the image as a tar archive.
func (r release) files(arch string) ([]byte, error) {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	add := func(h tar.Header, text []byte) error {
		h.Size, h.ModTime, h.Format = int64(len(text)), r.time, tar.FormatPAX
		if err := w.WriteHeader(&h); err != nil {
			return err
		}
		_, err := w.Write(text)
		return err
	}
	for _, d := range []struct {
		name  string
		mode  int64
		owner int
	}{
		{"etc/", 0o755, 0}, {"etc/fanout/", 0o700, user}, {"etc/ssl/", 0o755, 0}, {"etc/ssl/certs/", 0o755, 0}, {"tmp/", 0o1777, 0},
		{"usr/", 0o755, 0}, {"usr/bin/", 0o755, 0}, {"usr/share/", 0o755, 0}, {"usr/share/doc/", 0o755, 0}, {"usr/share/doc/fanout/", 0o755, 0},
		{"var/", 0o755, 0}, {"var/lib/", 0o755, 0}, {"var/lib/fanoutd/", 0o750, user},
	} {
		if err := add(tar.Header{Typeflag: tar.TypeDir, Name: d.name, Mode: d.mode, Uid: d.owner, Gid: d.owner}, nil); err != nil {
			return nil, err
		}
	}
	for _, f := range []struct {
		name string
		mode int64
		from string // in the directory of the release
		text []byte
	}{
		{name: "etc/group", mode: 0o644, text: []byte("root:x:0:\nfanout:x:65532:\n")},
		{name: "etc/passwd", mode: 0o644, text: []byte("root:x:0:0:root:/:/sbin/nologin\nfanout:x:65532:65532:fanout:/var/lib/fanoutd:/sbin/nologin\n")},
		{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, text: authorities()},
		{name: "usr/bin/fanoutctl", mode: 0o755, from: "linux-" + arch + "/fanoutctl"},
		{name: "usr/bin/fanoutd", mode: 0o755, from: "linux-" + arch + "/fanoutd"},
		{name: "usr/share/doc/fanout/copyright", mode: 0o644, from: "licenses.txt"},
		{name: "usr/share/doc/fanout/fanout.spdx.json", mode: 0o644, from: "fanout.spdx.json"},
	} {
		if f.from != "" {
			var err error
			if f.text, err = os.ReadFile(filepath.Join(r.dir, f.from)); err != nil {
				return nil, err
			}
		}
		if err := add(tar.Header{Typeflag: tar.TypeReg, Name: f.name, Mode: f.mode}, f.text); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return out.Bytes(), err
}

// authorities returns the certificates of the public authorities that Mozilla trusts, as PEM.
func authorities() []byte {
	var out bytes.Buffer
	for root := range bundle.Roots() {
		out.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate}))
	}
	return out.Bytes()
}
