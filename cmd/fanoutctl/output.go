package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/view"
)

// style returns the style of text for stdout.
func (a *app) style() view.Style { return styleOf(a.stdoutCaps) }

// styleOf returns the style of text for an output with the given capabilities.
func styleOf(caps screen.Caps) view.Style {
	width, _ := caps.Size()
	return view.Style{Color: caps.Color, Width: width}
}

// textOf renders a document as text for an output with the given capabilities, and fits it to the output's
// width.
func (a *app) textOf(doc document, caps screen.Caps) string {
	style := styleOf(caps)
	style.All = a.flags.all
	// Folding hides the healthy rows of a long table. A command enables it with addFoldFlag.
	style.Fold = caps.Terminal && !style.All && a.foldsHealthy

	switch doc.(type) {
	case view.NewToken, view.FirstSite, *mirror.Mirror, signedBuild:
		// People copy commands from these documents, so their lines must stay whole.
		return doc.Text(style)
	}
	return view.Fit(doc.Text(style), style.Width)
}

// addFoldFlag lets a command hide the healthy rows of a long table on a terminal, and adds the flag --all,
// which lists them. It replaces the command's PreRun.
func (a *app) addFoldFlag(cmd *cobra.Command, help string) {
	cmd.PreRun = func(*cobra.Command, []string) { a.foldsHealthy = true }
	cmd.Flags().BoolVar(&a.flags.all, "all", false, help)
}

// document is the output of a command. It is printed as JSON, as YAML, or as the text that Text returns.
type document interface{ Text(view.Style) string }

// print writes a document to stdout, in the format of --output: "json", "yaml", or "table" for text.
func (a *app) print(doc document) error { return a.writeDocument(doc, false /* compact */) }

// printLine is like print, but compact, for a stream of documents: JSON takes a single line, and no blank line
// precedes text.
func (a *app) printLine(doc document) error { return a.writeDocument(doc, true /* compact */) }

// writeDocument implements print and printLine.
func (a *app) writeDocument(doc document, compact bool) error {
	defer func() { a.hasPrinted = true }()

	switch a.flags.output {
	case "json":
		return view.JSON(a.stdout, doc, !compact /* indent */)
	case "yaml":
		return view.YAML(a.stdout, doc)
	}

	text := a.textOf(doc, a.stdoutCaps)
	if a.hasPrinted && !compact {
		text = "\n" + text
	}
	_, err := io.WriteString(a.stdout, text)
	return err
}

// display prints the successive documents of a watch. On a terminal, each document replaces the previous one. Otherwise
// they are printed one after the other.
type display struct {
	app *app
	// frame is the area of the terminal that is redrawn. It is nil unless the output is text on a terminal.
	frame *screen.Frame
	// lastText is the text of the document in frame.
	lastText string
}

// newDisplay returns a display for stdout.
func (a *app) newDisplay() *display {
	d := &display{app: a}
	if a.flags.output == "table" && a.stdoutCaps.Terminal {
		d.frame = screen.NewFrame(a.stdout, a.stdoutCaps)
	}
	return d
}

// show prints the next document.
func (d *display) show(doc document) error {
	switch {
	case d.frame != nil:
		d.lastText = d.app.textOf(doc, d.app.stdoutCaps)
		return d.frame.Draw(d.lastText)
	case d.app.flags.output == "table":
		return d.app.print(doc)
	default:
		return d.app.printLine(doc)
	}
}

// note prints a message below the current document on a terminal, and otherwise to stderr.
func (d *display) note(text string) {
	if d.frame == nil {
		fmt.Fprintln(d.app.stderr, screen.Clean(text))
		return
	}
	// The error can be ignored, because the next write to the terminal would fail too.
	_ = d.frame.Draw(d.lastText + "\n" + screen.Clean(text) + "\n")
}
