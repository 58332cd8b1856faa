package main

import (
	"io"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/surface"
)

// TestSurface: the flags stay compatible with service units and manifests.
func TestSurface(t *testing.T) {
	surface.Check(t, "fanoutd", surface.Commands(rootCommand(io.Discard)))
}
