package main

import (
	"io/fs"
	"os"
	"path"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// TestPackagedManual checks that the links of the manual also work below /usr/share/doc/fanout.
func TestPackagedManual(t *testing.T) {
	repository := os.DirFS("../../..")
	manual := t.TempDir()
	if err := (release{commit: "0123abcd"}).copyManual(repository, manual); err != nil {
		t.Fatal(err)
	}

	packaged := packagedDocs(t, repository, os.DirFS(manual))
	if packaged["docs/reference/commands.md"] == nil {
		t.Fatal("the packages lack the manual")
	}
	for page, source := range packaged {
		if path.Ext(page) != ".md" {
			continue
		}
		text, err := fs.ReadFile(source, page)
		if err != nil {
			t.Fatal(err)
		}
		for _, link := range relativeLink.FindAllStringSubmatch(string(text), -1) {
			if target := path.Join(path.Dir(page), link[1]); packaged[target] == nil {
				t.Errorf("%s links to %s, which deploy/packages/nfpm.yaml does not package", page, target)
			}
		}
	}
}

func TestLinkToWebsite(t *testing.T) {
	const page = "[a](../pkg/tree/DESIGN.md#roles), [b](backup.md), [c](https://example.com/pkg/x)"
	const want = "[a](https://github.com/fanout-io/fanout/blob/0123abcd/pkg/tree/DESIGN.md#roles), [b](backup.md), [c](https://example.com/pkg/x)"
	if got := (release{commit: "0123abcd"}).linkToWebsite("docs/architecture.md", []byte(page)); string(got) != want {
		t.Errorf("got %s", got)
	}
}

// packagedDocs returns the files and directories below /usr/share/doc/fanout, with the place that each comes from.
func packagedDocs(t *testing.T, repository, manual fs.FS) map[string]fs.FS {
	text, err := fs.ReadFile(repository, "deploy/packages/nfpm.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var config struct{ Contents []struct{ Src, Dst string } }
	if err := yaml.Unmarshal(text, &config); err != nil {
		t.Fatal(err)
	}

	packaged := map[string]fs.FS{}
	for _, entry := range config.Contents {
		source := repository
		root, isCopied := strings.CutPrefix(entry.Src, "${MANUAL}")
		if isCopied {
			source = manual
		}
		if entry.Dst != "/usr/share/doc/fanout/"+root {
			continue
		}
		err := fs.WalkDir(source, root, func(name string, _ fs.DirEntry, err error) error {
			packaged[name] = source
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return packaged
}
