// Package manual helps tests to read the pages of the manual, and writes the reference of commands. Its own tests check
// the links and the translations of all Markdown files.
package manual

import "strings"

// Part is a code block, or a line outside of code blocks.
type Part struct {
	Line     int    // where it starts, from 1
	Code     bool   // it is a code block
	Language string // of a code block
	Text     string // without the fences; each line ends with a line break
}

// Parts splits a page into code blocks and other lines.
func Parts(page string) (parts []Part) {
	n, fence, indent := 0, "", ""
	for line := range strings.Lines(page) {
		n++
		text := strings.TrimSpace(line)
		switch {
		case fence != "" && text == fence:
			fence = ""
		case fence != "":
			parts[len(parts)-1].Text += strings.TrimPrefix(line, indent)
		case strings.HasPrefix(text, "```"):
			language := strings.TrimLeft(text, "`")
			fence = strings.TrimSuffix(text, language)
			indent, _, _ = strings.Cut(line, "`")
			parts = append(parts, Part{Line: n, Code: true, Language: language})
		default:
			parts = append(parts, Part{Line: n, Text: line})
		}
	}
	return parts
}

// File returns the name of the file that a block of YAML shows. It is in a comment on the first line; "": there is none.
func (p Part) File() string {
	first, _, _ := strings.Cut(p.Text, "\n")
	name, found := strings.CutPrefix(first, "# ")
	if p.Language != "yaml" || !found || !strings.HasSuffix(name, ".yaml") || strings.Contains(name, " ") {
		return ""
	}
	return name
}
