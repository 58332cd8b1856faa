package main

import (
	"flag"
	"io"
	"testing"

	"github.com/fanout-io/fanout/cmd/internal/flaghelp"
	"github.com/fanout-io/fanout/internal/testing/manual"
)

var update = flag.Bool("update", false, "write the help to docs/reference/commands.md")

// TestDocs_Reference: the reference of commands has the current help.
func TestDocs_Reference(t *testing.T) {
	root := rootCommand(io.Discard)
	flaghelp.Shorten(root)
	manual.CheckCommands(t, root, *update)
}
