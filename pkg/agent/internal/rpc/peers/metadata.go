package peers

import (
	"context"
	"unicode/utf8"

	"google.golang.org/grpc/metadata"

	"github.com/fanout-io/fanout/pkg/tracing"
)

// forwardedKey is the metadata key that marks a call as forwarded by another agent.
const forwardedKey = "fanout-passed-on"

// maxActorBytes bounds the length of a user's name in the metadata.
const maxActorBytes = 256

// Forward marks an outgoing call as forwarded. It also passes on the trace of the incoming call, whether or
// not this agent sends traces itself.
func Forward(ctx context.Context) context.Context {
	if traceparent := CallerTrace(ctx); traceparent != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, traceKey, traceparent)
	}
	return metadata.AppendToOutgoingContext(ctx, forwardedKey, "1")
}

// Forwarded reports whether another agent has forwarded a call.
func Forwarded(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, forwardedKey)) > 0
}

// actorKey is the metadata key for the name of the user whose call is forwarded. Since the key ends in -bin,
// gRPC allows any text as its value.
const actorKey = "fanout-on-behalf-of-bin"

// OnBehalf marks an outgoing call as forwarded in the name of the user actor.
func OnBehalf(ctx context.Context, actor string) context.Context {
	return metadata.AppendToOutgoingContext(Forward(ctx), actorKey, actor)
}

// ForwardedActor returns the user who made a forwarded call. It returns "" if the metadata has no single valid
// name.
func ForwardedActor(ctx context.Context) string {
	values := metadata.ValueFromIncomingContext(ctx, actorKey)
	if len(values) == 1 && len(values[0]) <= maxActorBytes && utf8.ValidString(values[0]) {
		return values[0]
	}
	return ""
}

// traceKey is the metadata key for the span that a call belongs to. W3C Trace Context defines the key and its
// value.
const traceKey = "traceparent"

// CallerTrace returns the traceparent of an incoming call, or "" if the call has no valid one.
func CallerTrace(ctx context.Context) string {
	if v := metadata.ValueFromIncomingContext(ctx, traceKey); len(v) == 1 && tracing.Valid(v[0]) {
		return v[0]
	}
	return ""
}
