package web

import (
	"bytes"
	"path"
	"regexp"
	"strings"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/renderer/html"

	"github.com/fanout-io/fanout/docs/reference"
)

// manualFile is the page that explains the causes of problems, and to which each problem links. The file in
// assets is only a frame, into which manualPage inserts the text.
const manualFile = "causes.html"

// linkToOtherPage matches a Markdown link to another page. Its submatches are the text and the target of the
// link.
var linkToOtherPage = regexp.MustCompile(`\[([^]]+)\]\(([^#)][^)]*)\)`)

// manualPage converts docs/reference/causes.md to HTML, and inserts it into the frame.
func manualPage(frame []byte) []byte {
	// No other page of the manual is embedded in the programs, so a link to such a page is replaced by its
	// text and the name of its file.
	source := linkToOtherPage.ReplaceAllStringFunc(reference.Causes, func(link string) string {
		match := linkToOtherPage.FindStringSubmatch(link)
		text := match[1]
		target := match[2]
		if !strings.Contains(target, "://") {
			target = path.Join("docs/reference", target)
		}
		return text + " (`" + target + "`)"
	})

	// WithUnsafe keeps raw HTML, which the source uses for anchors. This is safe, because the source is part of the
	// program and contains no data from users.
	markdown := goldmark.New(
		goldmark.WithExtensions(extension.Table),
		goldmark.WithParserOptions(parser.WithAutoHeadingID()),
		goldmark.WithRendererOptions(html.WithUnsafe()),
	)
	var body bytes.Buffer
	_ = markdown.Convert([]byte(source), &body) // Writing to memory never fails.

	// Screen readers need the scope of table headings.
	text := strings.ReplaceAll(body.String(), "<th>", `<th scope="col">`)
	return bytes.Replace(frame, []byte("<!-- causes.md -->"), []byte(text), 1)
}
