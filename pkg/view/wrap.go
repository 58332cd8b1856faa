package view

import (
	"strings"

	"github.com/cheggaaa/pb/v3"
)

// joinWrapped joins parts with a separator, in lines of at most textWidth columns. A part that does not fit
// begins a new line, with a deeper indent. Unlike wrap, it does not clean or split the parts, so they may have
// colors. There must be at least one part.
func joinWrapped(indent int, separator string, parts []string) string {
	text := ""
	line := strings.Repeat(" ", indent) + parts[0]
	for _, p := range parts[1:] {
		if pb.CellCount(line+separator+p) > textWidth {
			text += line + strings.TrimRight(separator, " ") + "\n"
			line = strings.Repeat(" ", indent+2) + p
			continue
		}
		line += separator + p
	}
	return text + line + "\n"
}

// wrap makes an untrusted text safe to print, and breaks it at spaces into indented lines of the given width.
// It returns "" for an empty text.
func wrap(text string, indent, width int) string {
	words := strings.Fields(Clean(text))
	if len(words) == 0 {
		return ""
	}

	var b strings.Builder
	margin := strings.Repeat(" ", indent)
	line := words[0]
	for _, word := range words[1:] {
		// CellCount returns the width of a text on a terminal.
		widthWithWord := indent + pb.CellCount(line) + 1 + pb.CellCount(word)
		if widthWithWord > width {
			b.WriteString(margin + line + "\n")
			line = word
			continue
		}
		line += " " + word
	}
	b.WriteString(margin + line + "\n")
	return b.String()
}
