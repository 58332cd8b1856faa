package manual

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// TestDocs_PrintedLinks: each page, anchor and section that a released version names still exists. Those versions keep
// running after the sources have changed, so TestDocs_Links does not cover them.
func TestDocs_PrintedLinks(t *testing.T) {
	const list = "testdata/printed.txt"
	text, err := os.ReadFile(list)
	if err != nil {
		t.Fatal(err)
	}
	c, checked := newChecker(repository, files(t, repository, ".md")), 0
	for i, line := range strings.Split(string(text), "\n") {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		target, title, hasTitle := strings.Cut(line, " ")
		if hasTitle {
			target += "#" + slug(title)
		}
		c.check(fmt.Sprint(list, ":", i+1), ".", target)
		checked++
	}
	if checked == 0 {
		t.Errorf("%s has no links", list)
	}
	if len(c.broken) > 0 {
		t.Errorf("released versions print these links. Keep each heading, or leave an <a id> with a link to its new place:\n%s",
			strings.Join(c.broken, "\n"))
	}
}
