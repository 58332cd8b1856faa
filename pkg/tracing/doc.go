// Package tracing sends traces of an agent's operations to an OpenTelemetry collector. Each publish is one
// trace through all groups. The trace's context travels in the catalog's record, as a W3C traceparent.
//
// The standard environment variables of OpenTelemetry configure tracing. If they do not enable it, the *Tracer
// is nil. All methods of a nil *Tracer, and of the nil *Span that it returns, have no effect and allocate
// nothing, so callers need not check whether tracing is on.
//
// No operation waits for a collector. Spans that have ended wait in a bounded queue. Spans that do not fit, or
// that the collector does not accept in time, are dropped. Tracer.Counts shows how many were lost.
//
// The tracer is not registered as the global tracer of the process, so libraries that use OpenTelemetry's
// global provider send nothing. All methods are safe for concurrent use, except those of a Span, which belongs
// to the goroutine that started it.
package tracing
