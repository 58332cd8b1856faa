package main

import (
	"cmp"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
)

// manualRoots are the files and directories of the repository that have the pages of the packaged manual.
var manualRoots = []string{"docs", "README.md", "README.zh-CN.md", "CHANGELOG.md", "SECURITY.md", "CONTRIBUTING.md"}

var (
	// relativeLink matches a link of Markdown to another file, without its anchor.
	relativeLink = regexp.MustCompile(`\]\(([^):# ]+)([)#])`)
	// sourceCode matches what only a clone of the repository has.
	sourceCode = regexp.MustCompile(`^(\.ci|cmd|integration|internal|pkg|proto)/`)
)

// copyManual copies the manual to a directory. Links to the source code lead to the repository's website there.
func (r release) copyManual(repository fs.FS, dir string) error {
	copyFile := func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(repository, name)
		if err != nil {
			return err
		}
		if path.Ext(name) == ".md" {
			content = r.linkToWebsite(name, content)
		}

		target := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
			return err
		}
		return os.WriteFile(target, content, 0o644)
	}

	for _, root := range manualRoots {
		if err := fs.WalkDir(repository, root, copyFile); err != nil {
			return err
		}
	}
	return nil
}

func (r release) linkToWebsite(page string, text []byte) []byte {
	website := "https://github.com/fanout-io/fanout/blob/" + cmp.Or(r.commit, "main") + "/"
	return relativeLink.ReplaceAllFunc(text, func(link []byte) []byte {
		parts := relativeLink.FindSubmatch(link)
		target := path.Join(path.Dir(page), string(parts[1]))
		if !sourceCode.MatchString(target) {
			return link
		}
		return []byte("](" + website + target + string(parts[2]))
	})
}
