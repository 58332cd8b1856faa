package tracing

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
)

// FlushTime limits how long Close waits for a collector.
const FlushTime = 5 * time.Second

// instrumentationScope is the name by which OpenTelemetry identifies the code that created a span.
const instrumentationScope = "github.com/fanout-io/fanout"

// Config configures a Tracer.
type Config struct {
	// Lookup reads an environment variable. The exporter reads its own variables directly from the
	// environment of the process.
	Lookup func(string) (string, bool)
	// Site and Group identify the agent.
	Site, Group string
	// Version is the version of fanout.
	Version string
	// Logger gets a message when a collector stops accepting spans and when it accepts them again. It may be
	// nil.
	Logger *slog.Logger
}

// Tracer starts spans. The methods of a nil Tracer have no effect.
type Tracer struct {
	tracer   trace.Tracer
	provider *sdktrace.TracerProvider
	logger   *slog.Logger
	counts
}

// counts contains the numbers of spans since the tracer was created.
type counts struct {
	ended atomic.Uint64 // sampled spans that have ended
	sent  atomic.Uint64 // spans that the collector has accepted
}

// Wanted reports whether the environment enables tracing. The first rule that applies decides:
//
//   - OTEL_SDK_DISABLED=true turns tracing off.
//   - OTEL_TRACES_EXPORTER, if set, turns tracing on, unless its value is "none".
//   - Otherwise, tracing is on if the URL of a collector is set.
func Wanted(lookup func(string) (string, bool)) bool {
	get := func(key string) string {
		v, _ := lookup(key)
		return strings.TrimSpace(v)
	}

	if strings.EqualFold(get("OTEL_SDK_DISABLED"), "true") {
		return false
	}
	switch get("OTEL_TRACES_EXPORTER") {
	case "none":
		return false
	case "":
		return get("OTEL_EXPORTER_OTLP_ENDPOINT") != "" || get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") != ""
	}
	return true
}

// New returns a tracer, or nil if the environment does not enable tracing. It does not contact the collector
// yet, so a missing collector is not an error. An error means that an environment variable is invalid. The
// caller must call Close when it is done.
func New(ctx context.Context, cfg Config) (*Tracer, error) {
	if !Wanted(cfg.Lookup) {
		return nil, nil
	}

	// reopeningExporter calls open again after each failed export, which may be after ctx has ended.
	open := func() (sdktrace.SpanExporter, error) {
		return openExporter(context.WithoutCancel(ctx), cfg.Lookup)
	}
	first, err := open()
	if err != nil {
		return nil, fmt.Errorf("setting up traces: %w", err)
	}
	return newTracer(ctx, cfg, &reopeningExporter{open: open, current: first}), nil
}

// newTracer returns a tracer that sends its spans to exporter in batches.
func newTracer(ctx context.Context, cfg Config, exporter sdktrace.SpanExporter) *Tracer {
	t := &Tracer{logger: cfg.Logger}
	if t.logger == nil {
		t.logger = slog.New(slog.DiscardHandler)
	}

	logging := &loggingExporter{
		SpanExporter: exporter,
		counts:       &t.counts,
		logger:       t.logger,
		secrets:      findSecrets(cfg.Lookup),
	}
	t.provider = sdktrace.NewTracerProvider(
		sdktrace.WithResource(newResource(ctx, cfg, t.logger)),
		sdktrace.WithSpanProcessor(endedCounter{&t.counts}),
		sdktrace.WithSpanProcessor(sdktrace.NewBatchSpanProcessor(logging)),
	)
	t.tracer = t.provider.Tracer(instrumentationScope, trace.WithInstrumentationVersion(cfg.Version))
	return t
}

// newResource returns the OpenTelemetry resource, which has the attributes that all spans of an agent share.
// OTEL_RESOURCE_ATTRIBUTES and OTEL_SERVICE_NAME take precedence over the agent's own values.
func newResource(ctx context.Context, cfg Config, logger *slog.Logger) *resource.Resource {
	own := resource.NewSchemaless(
		attribute.String("service.name", "fanoutd"),
		attribute.String("service.version", cfg.Version),
		attribute.String("service.instance.id", cfg.Site),
		attribute.String("fanout.site", cfg.Site),
		attribute.String("fanout.group", cfg.Group),
	)

	merged, err := withEnvAttributes(ctx, own)
	if err != nil {
		// Spans without these attributes are better than no spans.
		logger.Warn("spans go without the attributes that OTEL_RESOURCE_ATTRIBUTES names", "error", err)
		return own
	}
	return merged
}

// withEnvAttributes returns own with the attributes from the environment and those of the SDK.
func withEnvAttributes(ctx context.Context, own *resource.Resource) (*resource.Resource, error) {
	env, err := resource.New(ctx, resource.WithTelemetrySDK(), resource.WithFromEnv())
	if err != nil {
		return nil, err
	}
	return resource.Merge(own, env)
}

// Close sends the spans that have ended, and stops the tracer. It waits for at most FlushTime. Spans that end
// later are lost.
func (t *Tracer) Close() {
	if t == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), FlushTime)
	defer cancel()
	if err := t.provider.Shutdown(ctx); err != nil {
		t.logger.Debug("the last spans were not handed over", "error", errorWithoutURL(err))
	}
}

// Counts returns how many sampled spans have ended, and how many the collector has accepted. The others are
// still being sent, or are lost.
func (t *Tracer) Counts() (ended, sent uint64) {
	if t == nil {
		return 0, 0
	}
	return t.ended.Load(), t.sent.Load()
}

// From contains the options of StartFrom, which place a span in a trace. A traceparent is the text by which
// W3C Trace Context identifies a span and its trace, such as 00-TRACEID-SPANID-01.
type From struct {
	// Parent is the traceparent of the parent span. If it is empty or malformed, the parent is the span of
	// the context, or the span starts a new trace.
	Parent string
	// Link is the traceparent of a related span. It is ignored if it is empty or malformed.
	Link string
	// At is the start time. Zero means now.
	At time.Time
	// Anew starts a new trace even if the context contains a span. A valid Parent takes precedence.
	Anew bool
}

// Start starts a span as a child of the span in ctx. It returns a context that contains the new span.
func (t *Tracer) Start(ctx context.Context, name string) (context.Context, *Span) {
	if t == nil {
		return ctx, nil
	}
	ctx, s := t.tracer.Start(ctx, name)
	return ctx, &Span{s}
}

// StartFrom is like Start, but takes the span's parent, link and start time from the options in from.
func (t *Tracer) StartFrom(ctx context.Context, name string, from From) (context.Context, *Span) {
	if t == nil {
		return ctx, nil
	}

	var opts []trace.SpanStartOption
	if link := parseTraceparent(from.Link); link.IsValid() {
		opts = append(opts, trace.WithLinks(trace.Link{SpanContext: link}))
	}
	if !from.At.IsZero() {
		opts = append(opts, trace.WithTimestamp(from.At))
	}
	if parent := parseTraceparent(from.Parent); parent.IsValid() {
		ctx = trace.ContextWithRemoteSpanContext(ctx, parent)
	} else if from.Anew {
		opts = append(opts, trace.WithNewRoot())
	}

	ctx, s := t.tracer.Start(ctx, name, opts...)
	return ctx, &Span{s}
}

// Join returns a context in which new spans become children of the span of a received traceparent. It ignores
// a malformed traceparent.
func (t *Tracer) Join(ctx context.Context, traceparent string) context.Context {
	if t == nil {
		return ctx
	}
	if sc := parseTraceparent(traceparent); sc.IsValid() {
		return trace.ContextWithRemoteSpanContext(ctx, sc)
	}
	return ctx
}

// Traceparent returns the traceparent of the span in ctx, or "" if there is none or tracing is off.
func (t *Tracer) Traceparent(ctx context.Context) string {
	if t == nil {
		return ""
	}
	return formatTraceparent(trace.SpanContextFromContext(ctx))
}

// Same reports whether two traceparents belong to the same trace.
func Same(x, y string) bool {
	sx := parseTraceparent(x)
	sy := parseTraceparent(y)
	return sx.IsValid() && sx.TraceID() == sy.TraceID()
}

// Valid reports whether a traceparent is valid according to W3C Trace Context.
func Valid(traceparent string) bool { return parseTraceparent(traceparent).IsValid() }

// parseTraceparent parses a W3C traceparent. If it is empty or malformed, the result's IsValid returns false.
func parseTraceparent(traceparent string) trace.SpanContext {
	if traceparent == "" {
		return trace.SpanContext{}
	}
	ctx := propagation.TraceContext{}.Extract(context.Background(),
		propagation.MapCarrier{"traceparent": traceparent})
	return trace.SpanContextFromContext(ctx)
}
