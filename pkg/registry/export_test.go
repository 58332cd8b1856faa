package registry

// BeforeStep is called before each step in which a collection removes something. An error stops the
// collection.
func (e *Embedded) BeforeStep(step func(op string) error) { e.server.BeforeStep(step) }
