package registry

import "github.com/fanout-io/fanout/internal/registry"

// BeforeStep is called before each step in which a collection removes something. An error stops the
// collection.
func (e *Embedded) BeforeStep(step func(op string) error) { e.r.BeforeStep(step) }

// AgeManner makes the cached upload behaviour of the registry older.
var AgeManner = registry.AgeManner
