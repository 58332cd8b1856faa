package main

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"testing"

	"go.yaml.in/yaml/v3"
)

var (
	relativeLink = regexp.MustCompile(`\]\(([^):# ]+)[)#]`)
	// sourceCode matches what only a clone of the repository has.
	sourceCode = regexp.MustCompile(`^(\.ci|cmd|integration|internal|pkg|proto)/`)
)

// TestPackagedManual checks that the links of the manual also work below /usr/share/doc/fanout.
func TestPackagedManual(t *testing.T) {
	repository := os.DirFS("../../..")
	packaged := packagedDocs(t, repository)
	if !packaged["docs/reference/commands.md"] {
		t.Fatal("the packages lack the manual")
	}
	for page := range packaged {
		if path.Ext(page) != ".md" {
			continue
		}
		text, err := fs.ReadFile(repository, page)
		if err != nil {
			t.Fatal(err)
		}
		for _, link := range relativeLink.FindAllStringSubmatch(string(text), -1) {
			target := path.Join(path.Dir(page), link[1])
			if !packaged[target] && !sourceCode.MatchString(target) {
				t.Errorf("%s links to %s, which deploy/packages/nfpm.yaml does not package", page, target)
			}
		}
	}
}

// packagedDocs returns the files and directories that have the same path below /usr/share/doc/fanout.
func packagedDocs(t *testing.T, repository fs.FS) map[string]bool {
	text, err := fs.ReadFile(repository, "deploy/packages/nfpm.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var config struct{ Contents []struct{ Src, Dst string } }
	if err := yaml.Unmarshal(text, &config); err != nil {
		t.Fatal(err)
	}
	packaged := map[string]bool{}
	for _, entry := range config.Contents {
		if entry.Dst != "/usr/share/doc/fanout/"+entry.Src {
			continue
		}
		err := fs.WalkDir(repository, entry.Src, func(name string, _ fs.DirEntry, err error) error {
			packaged[name] = true
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return packaged
}
