package tracing

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
)

// Key is the name of a span's attribute.
type Key string

// These are the keys of attributes. Those without the prefix "fanout." follow the conventions of
// OpenTelemetry.
//
// Present is the number of an image's bytes that the registry already had. How is the way in which a blob came
// into a repository: "mounted", "fetched" or "present". Sources are the sites that sent a blob, and Bytes is
// how much each of them sent.
const (
	Digest    Key = "oci.manifest.digest"
	ErrorType Key = "error.type"
	Ref       Key = "fanout.ref"
	Blob      Key = "fanout.blob.digest"
	Revision  Key = "fanout.revision"
	Size      Key = "fanout.size"
	Present   Key = "fanout.present"
	How       Key = "fanout.how"
	Sources   Key = "fanout.sources"
	Attempt   Key = "fanout.attempt"
	Actor     Key = "fanout.actor"
	Outcome   Key = "fanout.outcome"
	Rollout   Key = "fanout.rollout"
	Refs      Key = "fanout.refs"
	Wave      Key = "fanout.wave"
	Groups    Key = "fanout.groups"
	Bytes     Key = "fanout.source.bytes"
)

// Span is an operation in a trace. The methods of a nil Span have no effect.
type Span struct{ otelSpan trace.Span }

// Text sets an attribute to a string.
func (s *Span) Text(k Key, v string) {
	if s != nil {
		s.otelSpan.SetAttributes(attribute.String(string(k), v))
	}
}

// Texts sets an attribute to a list of strings.
func (s *Span) Texts(k Key, v []string) {
	if s != nil {
		s.otelSpan.SetAttributes(attribute.StringSlice(string(k), v))
	}
}

// Number sets an attribute to a number.
func (s *Span) Number(k Key, v int64) {
	if s != nil {
		s.otelSpan.SetAttributes(attribute.Int64(string(k), v))
	}
}

// Numbers sets an attribute to a list of numbers.
func (s *Span) Numbers(k Key, v []int64) {
	if s != nil {
		s.otelSpan.SetAttributes(attribute.Int64Slice(string(k), v))
	}
}

// Recorded reports whether attributes are recorded: tracing is on, and the span is sampled.
func (s *Span) Recorded() bool { return s != nil && s.otelSpan.IsRecording() }

// Fail marks the span as failed. kind is a word from a fixed set, and becomes the attribute ErrorType. message
// is for people, and must not contain secrets.
func (s *Span) Fail(kind, message string) {
	if s != nil {
		s.otelSpan.SetAttributes(attribute.String(string(ErrorType), kind))
		s.otelSpan.SetStatus(codes.Error, message)
	}
}

// End ends the span and queues it for sending. A span that is never ended is never sent and needs no cleanup,
// so a caller can omit an operation that had no result by not ending its span.
func (s *Span) End() {
	if s != nil {
		s.otelSpan.End()
	}
}

// EndAt is like End, for an operation that ended at t.
func (s *Span) EndAt(t time.Time) {
	if s != nil {
		s.otelSpan.End(trace.WithTimestamp(t))
	}
}

// Traceparent returns the span's context in the format of W3C Trace Context, or "" without tracing. It
// includes whether the span is sampled, so that all groups make the same decision.
func (s *Span) Traceparent() string {
	if s == nil {
		return ""
	}
	return formatTraceparent(s.otelSpan.SpanContext())
}

// formatTraceparent returns the W3C traceparent of a span context, or "" if the context is not valid.
func formatTraceparent(sc trace.SpanContext) string {
	carrier := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(trace.ContextWithSpanContext(context.Background(), sc), carrier)
	return carrier["traceparent"]
}
