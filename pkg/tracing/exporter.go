package tracing

import (
	"context"
	"errors"
	"log/slog"
	"net/url"
	"strings"
	"sync"

	"github.com/go-logr/logr"
	"go.opentelemetry.io/otel"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

// counter counts the sampled spans that have ended, including those for which the queue has no space.
type counter struct{ *counts }

func (c counter) OnStart(context.Context, sdktrace.ReadWriteSpan) {}
func (c counter) OnEnd(s sdktrace.ReadOnlySpan) {
	if s.SpanContext().IsSampled() {
		c.ended.Add(1)
	}
}
func (c counter) Shutdown(context.Context) error   { return nil }
func (c counter) ForceFlush(context.Context) error { return nil }

// exporter logs once when spans are lost, and once when the collector accepts them again.
type exporter struct {
	sdktrace.SpanExporter
	counts  *counts
	logger  *slog.Logger
	secrets []string

	mu   sync.Mutex
	lost int
}

// ExportSpans implements sdktrace.SpanExporter. It returns no error, because it has logged it.
func (e *exporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	err := e.SpanExporter.ExportSpans(ctx, spans)
	e.mu.Lock()
	defer e.mu.Unlock()
	if err != nil {
		if e.lost == 0 {
			e.logger.Warn("spans are lost: the collector does not take them",
				"error", hide(plain(err), e.secrets))
		}
		e.lost += len(spans)
		return nil
	}
	if e.lost > 0 {
		e.logger.Info("the collector takes spans again", "count", e.lost)
	}
	e.lost = 0
	e.counts.sent.Add(uint64(len(spans)))
	return nil
}

// plain returns the text of an error without the URL, which may contain a secret.
func plain(err error) string {
	var ue *url.Error
	if errors.As(err, &ue) {
		return ue.Op + ": " + ue.Err.Error()
	}
	return err.Error()
}

// secrets returns the secrets in the variables that configure the exporter: values of headers, and the user,
// password and query of a URL.
func secrets(lookup func(string) (string, bool)) []string {
	var out []string
	add := func(s string) {
		s = strings.TrimSpace(s)
		if len(s) >= 4 { // shorter ones would hide parts of words
			out = append(out, s)
		}
	}
	for _, key := range []string{"OTEL_EXPORTER_OTLP_HEADERS", "OTEL_EXPORTER_OTLP_TRACES_HEADERS"} {
		all, _ := lookup(key)
		for header := range strings.SplitSeq(all, ",") {
			_, v, _ := strings.Cut(header, "=")
			add(v)
			if decoded, err := url.PathUnescape(v); err == nil {
				add(decoded)
				_, token, _ := strings.Cut(strings.TrimSpace(decoded), " ") // Bearer TOKEN
				add(token)
			}
		}
	}
	for _, key := range []string{"OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"} {
		text, _ := lookup(key)
		_, query, _ := strings.Cut(text, "?")
		add(query)
		if u, err := url.Parse(text); err == nil {
			password, _ := u.User.Password()
			add(password)
			add(u.User.String())
		}
	}
	return out
}

func hide(text string, secrets []string) string {
	for _, s := range secrets {
		text = strings.ReplaceAll(text, s, "…")
	}
	return text
}

// LogTo sends the messages of the OpenTelemetry library to a logger. It applies to the whole process and must
// be called before New.
func LogTo(logger *slog.Logger) {
	otel.SetLogger(logr.New(sink{logger}))
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { sink{logger}.Error(err, "tracing") }))
}

// sink forwards the library's messages. It drops their values, because these include headers.
type sink struct{ logger *slog.Logger }

func (s sink) Init(logr.RuntimeInfo) {}
func (s sink) Enabled(int) bool      { return true }
func (s sink) Info(_ int, text string, _ ...any) {
	s.logger.Debug("otel", "part", "otel", "text", text)
}
func (s sink) Error(err error, text string, _ ...any) {
	s.logger.Warn("otel", "part", "otel", "text", text, "error", plain(err))
}
func (s sink) WithValues(...any) logr.LogSink { return s }
func (s sink) WithName(string) logr.LogSink   { return s }
