// Package screen updates text on a terminal without flicker.
//
// A Frame is not safe for concurrent use.
package screen

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/cheggaaa/pb/v3"
	"golang.org/x/term"

	"github.com/fanout-io/fanout/pkg/view"
)

// Caps are the capabilities of an output.
type Caps struct {
	Terminal bool // the output is a terminal on which lines can be overwritten
	Color    bool
	size     func() (width, height int)
}

// Of returns the capabilities of an output. It respects NO_COLOR and TERM=dumb.
func Of(w io.Writer, env func(string) string) Caps {
	f, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) || env("TERM") == "dumb" {
		return Caps{}
	}
	// Outside of Windows Terminal, escape sequences may be displayed as text.
	if runtime.GOOS == "windows" && env("WT_SESSION") == "" {
		return Caps{}
	}

	return Caps{
		Terminal: true,
		Color:    env("NO_COLOR") == "",
		size: func() (int, int) {
			width, height, err := term.GetSize(int(f.Fd()))
			if err != nil {
				return 0, 0
			}
			return width, height
		},
	}
}

// IsTerminal reports whether an input or output is a terminal, so that a user can read a question and answer it.
func IsTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// ReadPassword prints a question to w, and reads a password from r without echo. r must be a terminal.
func ReadPassword(r io.Reader, w io.Writer, question string) (string, error) {
	fmt.Fprint(w, question)
	defer fmt.Fprintln(w)
	b, err := term.ReadPassword(int(r.(*os.File).Fd()))
	return string(b), err
}

// Fixed returns the capabilities of a terminal with a fixed size. Tests and the demo use it.
func Fixed(width, height int, color bool) Caps {
	return Caps{Terminal: true, Color: color, size: func() (int, int) { return width, height }}
}

// Size returns the number of columns and lines. Both are 0 if the size is unknown.
func (c Caps) Size() (width, height int) {
	if c.size == nil {
		return 0, 0
	}
	return c.size()
}

// ANSI escape sequences.
const (
	cursorUpFormat = "\x1b[%dA" // moves the cursor up by a number of lines
	eraseLine      = "\r\x1b[K" // moves the cursor to the start of its line, and erases the line
	eraseBelow     = "\x1b[J"   // erases everything after the cursor
	resetStyle     = "\x1b[0m"
)

// Frame is an area of a terminal whose text can be replaced.
type Frame struct {
	out  io.Writer
	caps Caps

	drawnLines []string // the text that was drawn last; the cursor is on the line below it
	drawnWidth int      // the width of the terminal at that time
}

// NewFrame returns a frame on w, which must be a terminal.
func NewFrame(w io.Writer, caps Caps) *Frame { return &Frame{out: w, caps: caps} }

// Draw replaces the text. It writes only changed lines, to avoid flicker.
func (f *Frame) Draw(text string) error {
	width, height := f.caps.Size()
	lines := fitToScreen(text, width, height)
	isSameWidth := width == f.drawnWidth // after a resize, all lines are drawn again
	if isSameWidth && slices.Equal(lines, f.drawnLines) {
		return nil
	}

	var buf strings.Builder
	if len(f.drawnLines) > 0 {
		fmt.Fprintf(&buf, cursorUpFormat, len(f.drawnLines))
	}
	for i, line := range lines {
		isUnchanged := isSameWidth && i < len(f.drawnLines) && line == f.drawnLines[i]
		if isUnchanged {
			buf.WriteByte('\n')
			continue
		}
		// Erase first. Erasing after a line of full width would remove its last character.
		buf.WriteString(eraseLine + line + "\n")
	}
	if len(lines) < len(f.drawnLines) {
		buf.WriteString(eraseBelow)
	}

	f.drawnLines = lines
	f.drawnWidth = width
	_, err := io.WriteString(f.out, buf.String())
	return err
}

// fitToScreen splits text into lines, and replaces those that do not fit on the screen by a notice. It cuts
// long lines, because a wrapped line would take more than one line on the terminal.
func fitToScreen(text string, width, height int) []string {
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")

	maxLines := height - 1 // the cursor needs a line
	kept := maxLines - 1   // and so does the notice; this is negative if the height is unknown
	if len(lines) > maxLines && kept > 0 {
		notice := fmt.Sprintf("… %d more lines; enlarge the window to see them", len(lines)-kept)
		lines = append(lines[:kept], notice)
	}

	for i := range lines {
		lines[i] = Clip(lines[i], width)
	}
	return lines
}

// Clip cuts a line to a width in columns. Escape sequences do not count. A width of 0 means no limit.
func Clip(line string, width int) string {
	if width <= 0 || pb.CellCount(line) <= width {
		return line
	}
	cut := pb.StripString(line, width)
	if strings.Contains(line, "\x1b[") {
		cut += resetStyle
	}
	return cut
}

// Clean makes untrusted text safe to print.
func Clean(s string) string { return view.Clean(s) }
