package tracing

import (
	"cmp"
	"context"
	"net/http"

	"go.opentelemetry.io/contrib/exporters/autoexport"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/fanout-io/fanout/internal/wait"
)

// openExporter returns the exporter that the environment variables select. It shares no connections with other
// exporters.
func openExporter(ctx context.Context, lookup func(string) (string, bool)) (sdktrace.SpanExporter, error) {
	get := func(key string) string {
		v, _ := lookup(key)
		return v
	}

	const overHTTP = "http/protobuf"
	if cmp.Or(get("OTEL_TRACES_EXPORTER"), "otlp") == "otlp" {
		protocol := cmp.Or(get("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"), get("OTEL_EXPORTER_OTLP_PROTOCOL"), overHTTP)
		if protocol == overHTTP {
			// WithProxy sets the usual proxy, but also gives this exporter its own connections. Without the
			// option, all exporters of the process share them.
			return otlptracehttp.New(ctx, otlptracehttp.WithProxy(http.ProxyFromEnvironment))
		}
	}
	return autoexport.NewSpanExporter(ctx)
}

// reopeningExporter wraps an exporter, and replaces it with a new one after each failed export. The old
// exporter's connection may have died without being closed, and HTTP/2 and gRPC would keep using it. It is
// safe for concurrent use.
type reopeningExporter struct {
	open func() (sdktrace.SpanExporter, error)

	// mu guards the fields below.
	mu      wait.Lock
	current sdktrace.SpanExporter
	closed  bool
}

// ExportSpans implements sdktrace.SpanExporter.
func (r *reopeningExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	r.mu.Hold()
	current := r.current
	r.mu.Unlock()

	err := current.ExportSpans(ctx, spans)
	if err != nil {
		r.reopen(ctx)
	}
	return err
}

// reopen replaces the current exporter with a new one, unless Shutdown was called.
func (r *reopeningExporter) reopen(ctx context.Context) {
	r.mu.Hold()
	defer r.mu.Unlock()
	if r.closed {
		return
	}

	next, err := r.open()
	if err != nil {
		return // keep the old exporter, which is better than none
	}
	_ = r.current.Shutdown(ctx) // it has nothing left to send
	r.current = next
}

// Shutdown implements sdktrace.SpanExporter.
func (r *reopeningExporter) Shutdown(ctx context.Context) error {
	r.mu.Hold()
	defer r.mu.Unlock()
	r.closed = true
	return r.current.Shutdown(ctx)
}
