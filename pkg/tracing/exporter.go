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

// endedCounter is a span processor that counts the sampled spans that have ended. This includes the spans that
// are dropped because the queue for the exporter is full.
type endedCounter struct{ *counts }

func (c endedCounter) OnStart(context.Context, sdktrace.ReadWriteSpan) {}

func (c endedCounter) OnEnd(s sdktrace.ReadOnlySpan) {
	if s.SpanContext().IsSampled() {
		c.ended.Add(1)
	}
}

func (c endedCounter) Shutdown(context.Context) error   { return nil }
func (c endedCounter) ForceFlush(context.Context) error { return nil }

// loggingExporter wraps an exporter, and counts the spans that the collector accepts. It logs once when spans
// begin to be lost, and once when the collector accepts them again.
type loggingExporter struct {
	sdktrace.SpanExporter
	counts  *counts
	logger  *slog.Logger
	secrets []string // are removed from logged errors

	mu   sync.Mutex // guards lost
	lost int        // the number of spans that were lost since the last successful export
}

// ExportSpans implements sdktrace.SpanExporter. It always returns nil, because it logs failures itself.
func (e *loggingExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	err := e.SpanExporter.ExportSpans(ctx, spans)

	e.mu.Lock()
	defer e.mu.Unlock()
	if err != nil {
		if e.lost == 0 {
			e.logger.Warn("spans are lost: the collector does not take them",
				"error", redact(errorWithoutURL(err), e.secrets))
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

// errorWithoutURL returns the text of an error without the URL of the request, which may contain a secret.
func errorWithoutURL(err error) string {
	var urlErr *url.Error
	if errors.As(err, &urlErr) {
		return urlErr.Op + ": " + urlErr.Err.Error()
	}
	return err.Error()
}

// minSecretLength is the length of the shortest secret that is redacted. Shorter ones would match parts of
// ordinary words.
const minSecretLength = 4

// findSecrets returns the secrets in the environment variables that configure the exporter.
func findSecrets(lookup func(string) (string, bool)) []string {
	var candidates []string
	for _, key := range []string{"OTEL_EXPORTER_OTLP_HEADERS", "OTEL_EXPORTER_OTLP_TRACES_HEADERS"} {
		headers, _ := lookup(key)
		for header := range strings.SplitSeq(headers, ",") {
			candidates = append(candidates, secretsInHeader(header)...)
		}
	}
	for _, key := range []string{"OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"} {
		endpoint, _ := lookup(key)
		candidates = append(candidates, secretsInURL(endpoint)...)
	}

	var secrets []string
	for _, candidate := range candidates {
		if secret := strings.TrimSpace(candidate); len(secret) >= minSecretLength {
			secrets = append(secrets, secret)
		}
	}
	return secrets
}

// secretsInHeader returns the forms in which an error may quote the value of a header "NAME=VALUE": as it is
// written, without its percent-encoding, and as the bare token of a value such as "Bearer TOKEN".
func secretsInHeader(header string) []string {
	_, value, _ := strings.Cut(header, "=")
	decoded, err := url.PathUnescape(value)
	if err != nil {
		return []string{value}
	}
	_, token, _ := strings.Cut(strings.TrimSpace(decoded), " ")
	return []string{value, decoded, token}
}

// secretsInURL returns the query, the password and the whole "USER:PASSWORD" of a URL.
func secretsInURL(endpoint string) []string {
	_, query, _ := strings.Cut(endpoint, "?")
	u, err := url.Parse(endpoint)
	if err != nil {
		return []string{query}
	}
	password, _ := u.User.Password()
	return []string{query, password, u.User.String()}
}

// redact replaces each secret in text with an ellipsis.
func redact(text string, secrets []string) string {
	for _, s := range secrets {
		text = strings.ReplaceAll(text, s, "…")
	}
	return text
}

// LogTo sends the messages of the OpenTelemetry library to a logger. It applies to the whole process and must
// be called before New.
func LogTo(logger *slog.Logger) {
	otel.SetLogger(logr.New(logSink{logger}))
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { logSink{logger}.Error(err, "tracing") }))
}

// logSink is a logr.LogSink that forwards the messages of the OpenTelemetry library to a logger. It drops
// their key-value pairs, because these include headers, which may contain secrets.
type logSink struct{ logger *slog.Logger }

func (s logSink) Init(logr.RuntimeInfo) {}
func (s logSink) Enabled(int) bool      { return true }

func (s logSink) Info(_ int, text string, _ ...any) {
	s.logger.Debug("otel", "part", "otel", "text", text)
}

func (s logSink) Error(err error, text string, _ ...any) {
	s.logger.Warn("otel", "part", "otel", "text", text, "error", errorWithoutURL(err))
}

func (s logSink) WithValues(...any) logr.LogSink { return s }
func (s logSink) WithName(string) logr.LogSink   { return s }
