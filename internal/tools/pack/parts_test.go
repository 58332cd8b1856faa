package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestParts lists the parts of this test, in place of the programs.
func TestParts(t *testing.T) {
	t.Chdir(filepath.Join("..", "..", ".."))
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	r := release{dir: t.TempDir(), version: "v1.4.0", archs: []string{"amd64", "arm64"}, time: time.Unix(1e9, 0).UTC()}
	for _, arch := range r.archs {
		if err := os.Mkdir(r.programs(arch), 0o755); err != nil {
			t.Fatal(err)
		}
		for _, program := range []string{"fanoutd", "fanoutctl"} {
			if err := os.Symlink(self, filepath.Join(r.programs(arch), program)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := r.parts(); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(r.dir, "fanout.spdx.json"))
	if err != nil {
		t.Fatal(err)
	}
	var list spdxDocument
	if err := json.Unmarshal(text, &list); err != nil {
		t.Fatal(err)
	}
	licenses := map[string]string{}
	for _, p := range list.Packages {
		licenses[p.Name] = p.LicenseDeclared
		if p.Version == "" || p.LicenseDeclared == unknown {
			t.Errorf("%s has the version %q and the license %s", p.Name, p.Version, p.LicenseDeclared)
		}
	}
	for name, want := range map[string]string{
		"github.com/fanout-io/fanout": "Apache-2.0", "stdlib": "BSD-3-Clause", authoritiesModule: "BSD-3-Clause",
		"github.com/google/go-containerregistry": "Apache-2.0",
	} {
		if licenses[name] != want {
			t.Errorf("%s has the license %q, want %q", name, licenses[name], want)
		}
	}
	text, err = os.ReadFile(filepath.Join(r.dir, "licenses.txt"))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"Apache License", "---- stdlib ", "Copyright 2009 The Go Authors", "go mod download",
		"Caleb Spare", // only in zstd/internal/xxhash of github.com/klauspost/compress
	} {
		if !strings.Contains(string(text), want) {
			t.Errorf("licenses.txt lacks %q", want)
		}
	}
}
