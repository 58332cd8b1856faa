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
	var b strings.Builder
	line := ""
	flush := func() {
		if line != "" {
			b.WriteString(strings.Repeat(" ", indent) + line + "\n")
		}
	}

	for word := range strings.FieldsSeq(Clean(text)) {
		widthWithWord := indent + pb.CellCount(line) + 1 + pb.CellCount(word)
		if line != "" && widthWithWord > width {
			flush()
			line = ""
		}
		if line != "" {
			line += " "
		}
		line += word
	}
	flush()
	return b.String()
}
