package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var comment = regexp.MustCompile(`(?m)(^ *| +)#( .*)?$`)

// code returns the lines of a page's code blocks without comments. The comment that names a file stays. Diagrams, in
// blocks of the languages text and mermaid, may be translated.
func code(page string) (lines []string) {
	for _, part := range Parts(page) {
		if !part.Code || part.Language == "text" || part.Language == "mermaid" {
			continue
		}
		lines = append(lines, "```"+part.File())
		for line := range strings.Lines(comment.ReplaceAllString(part.Text, "")) {
			if line != "\n" {
				lines = append(lines, strings.TrimSuffix(line, "\n"))
			}
		}
	}
	return lines
}

// TestDocs_Translations: a Chinese page has the commands, files and output of the English one, which other tests run.
func TestDocs_Translations(t *testing.T) {
	pages, compared := files(t, repository, ".md"), 0
	for name, page := range pages {
		base, chinese := strings.CutSuffix(name, ".zh-CN.md")
		if !chinese {
			continue
		}
		if !strings.Contains(page, "机器翻译") {
			t.Errorf("%s does not say that it is a machine translation (机器翻译)", name)
		}
		compared += len(code(page))
		if diff := cmp.Diff(code(pages[base+".md"]), code(page)); diff != "" {
			t.Errorf("the code blocks of %s.md (-) and %s (+) differ in more than comments:\n%s", base, name, diff)
		}
	}
	if compared == 0 {
		t.Error("no translation with a code block was found")
	}
}

func TestDocs_Translations_OnlyCommentsAreIgnored(t *testing.T) {
	got := code("text\n```yaml\n# a.yaml\n# why\nurl: a#b  # why\n```\n```text\ndiagram\n```\n")
	if diff := cmp.Diff([]string{"```a.yaml", "url: a#b"}, got); diff != "" {
		t.Error(diff)
	}
}
