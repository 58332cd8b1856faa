package agenttest

import (
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/tracing"
)

// Tracer returns a tracer with a collector of its own. sent closes the tracer and returns the spans that the collector
// has received.
func Tracer(t *testing.T) (tracer *tracing.Tracer, sent func() []*otlp.Span) {
	t.Helper()
	var mu sync.Mutex
	var spans []*otlp.Span
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body io.Reader = r.Body
		if r.Header.Get("Content-Encoding") == "gzip" {
			body, _ = gzip.NewReader(r.Body)
		}
		raw, _ := io.ReadAll(body)
		req := &collector.ExportTraceServiceRequest{}
		if err := proto.Unmarshal(raw, req); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		for _, rs := range req.GetResourceSpans() {
			for _, ss := range rs.GetScopeSpans() {
				spans = append(spans, ss.GetSpans()...)
			}
		}
	}))
	t.Cleanup(srv.Close)
	const endpoint = "OTEL_EXPORTER_OTLP_ENDPOINT"
	t.Setenv(endpoint, srv.URL) // the exporter reads it itself
	tracer, err := tracing.New(t.Context(), tracing.Config{Site: "gd-a", Lookup: func(key string) (string, bool) { return srv.URL, key == endpoint }})
	if err != nil {
		t.Fatal(err)
	}
	return tracer, func() []*otlp.Span {
		tracer.Close()
		mu.Lock()
		defer mu.Unlock()
		return spans
	}
}

// Attribute returns a text attribute of a span; empty: it has none with this key.
func Attribute(s *otlp.Span, key tracing.Key) string {
	for _, kv := range s.GetAttributes() {
		if kv.GetKey() == string(key) {
			return kv.GetValue().GetStringValue()
		}
	}
	return ""
}
