package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	link    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ +(.+)$`)
	// noSlug is what an anchor leaves out of its heading.
	noSlug = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
	// named matches a page in a message or comment, with the quoted heading or the anchor that it names.
	named = regexp.MustCompile(`(?:\\"([^"\\]+)\\" in )?\b(docs/[a-z-]+\.md)(?:#([a-z0-9-]+))?`)
)

func slug(heading string) string {
	return strings.ReplaceAll(strings.ToLower(noSlug.ReplaceAllString(heading, "")), " ", "-")
}

// leads reports whether a file exists, and has a heading for the anchor; empty: any file.
func leads(t *testing.T, file, anchor string) bool {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		_, err := os.Stat(file)
		return err == nil && anchor == "" // a directory
	}
	for _, h := range heading.FindAllStringSubmatch(string(text), -1) {
		if slug(h[1]) == anchor {
			return true
		}
	}
	return anchor == "" || strings.Contains(string(text), `<a id="`+anchor+`">`)
}

// TestDocs_Links: links between the documents lead somewhere, and so do the pages and headings that the code names.
func TestDocs_Links(t *testing.T) {
	t.Parallel()
	root, links, names := filepath.Join("..", ".."), 0, 0
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			if d != nil && strings.HasPrefix(d.Name(), ".git") {
				return filepath.SkipDir
			}
			return err
		}
		ext := filepath.Ext(path)
		if ext != ".md" && ext != ".go" && ext != ".yaml" && ext != ".yml" {
			return nil
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if ext != ".md" {
			for _, m := range named.FindAllStringSubmatch(string(text), -1) {
				names++
				if !leads(t, filepath.Join(root, m[2]), slug(m[1])+m[3]) {
					t.Errorf("%s names %s, which leads nowhere", path, m[0])
				}
			}
			return nil
		}
		for _, m := range link.FindAllStringSubmatch(string(text), -1) {
			file, anchor, _ := strings.Cut(m[1], "#")
			if strings.Contains(m[1], "://") {
				continue
			}
			links++
			target := filepath.Join(filepath.Dir(path), file)
			if file == "" {
				target = path
			}
			if !leads(t, target, anchor) {
				t.Errorf("%s: the link to %s leads nowhere", path, m[1])
			}
		}
		return nil
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	if links == 0 || names == 0 {
		t.Errorf("%d links and %d names were found", links, names)
	}
}
