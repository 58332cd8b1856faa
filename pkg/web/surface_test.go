package web

import (
	"maps"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/surface"
)

// TestSurface: the routes stay compatible with scripts.
func TestSurface(t *testing.T) {
	now := surface.Items{}
	for pattern := range new(Server).routes() {
		now.Add(pattern)
	}
	surface.Check(t, "web", now)
}

// TestGrid: integration tries who is answered by each route.
func TestGrid(t *testing.T) {
	s := &Server{cfg: Config{Readers: struct{ Readers }{}}}
	surface.CheckGrid(t, maps.Keys(s.routes()))
}
