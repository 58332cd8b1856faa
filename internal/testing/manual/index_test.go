package manual

import (
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
)

const index = "docs/README.md"

// isMoved reports whether a page only says where its content is now. Such a page exists because a released version
// prints its path.
func isMoved(page string) bool {
	return strings.HasPrefix(page, "# Moved\n")
}

// linkedFiles returns the files to which a page links.
func linkedFiles(name, page string) (linked []string) {
	for _, match := range link.FindAllStringSubmatch(page, -1) {
		file, _, _ := strings.Cut(match[1], "#")
		if file != "" {
			linked = append(linked, path.Join(path.Dir(name), file))
		}
	}
	return linked
}

// TestDocs_Index: the index links to each page of the manual.
func TestDocs_Index(t *testing.T) {
	pages := files(t, repository, ".md")
	listed := linkedFiles(index, pages[index])

	for _, name := range slices.Sorted(maps.Keys(pages)) {
		belongsInIndex := strings.HasPrefix(name, "docs/") && name != index && !isMoved(pages[name])
		if belongsInIndex && !slices.Contains(listed, name) {
			t.Errorf("%s does not link to %s", index, name)
		}
	}
}

// TestDocs_MovedPages: no page and no current program sends a reader to a page that has moved.
func TestDocs_MovedPages(t *testing.T) {
	pages := files(t, repository, ".md")
	for name, page := range pages {
		for _, linked := range linkedFiles(name, page) {
			if isMoved(pages[linked]) {
				t.Errorf("%s links to %s, which has moved", name, linked)
			}
		}
	}

	// JavaScript is left out, since the web page also recognizes the messages of older agents.
	for name, source := range files(t, repository, ".go", ".yaml", ".yml", ".txt", ".tpl") {
		if !strings.Contains(source, "docs/") || path.Base(name) == "printed.txt" {
			continue
		}
		for _, match := range pageName.FindAllStringSubmatch(source, -1) {
			named, _, _ := strings.Cut(match[2], "#")
			if isMoved(pages[named]) {
				t.Errorf("%s names %s, which has moved", name, named)
			}
		}
	}
}
