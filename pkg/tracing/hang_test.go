package tracing

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

// hanging is an exporter that does not return until it is closed.
type hanging chan struct{}

func (h hanging) ExportSpans(context.Context, []sdktrace.ReadOnlySpan) error { <-h; return nil }
func (h hanging) Shutdown(context.Context) error                             { return nil }

// TestExporterHangs: spans never wait for the collector, even if their queue is full. Close waits only for FlushTime.
func TestExporterHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		collector := make(hanging)
		defer close(collector)
		tracer := newTracer(t.Context(), Config{Lookup: func(string) (string, bool) { return "", false }}, collector)
		began := time.Now()
		for range 2 * sdktrace.DefaultMaxQueueSize {
			_, span := tracer.tracer.Start(t.Context(), "deliver")
			span.End()
		}
		if took := time.Since(began); took > 0 {
			t.Errorf("the spans waited for %s", took)
		}
		tracer.Close()
		if took := time.Since(began); took != FlushTime {
			t.Errorf("closing took %s, want %s", took, FlushTime)
		}
	})
}
