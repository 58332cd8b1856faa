package peers

import (
	"context"
	"unicode/utf8"

	"google.golang.org/grpc/metadata"

	"github.com/fanout-io/fanout/pkg/tracing"
)

// forwardedKey marks a call that another agent forwards.
const forwardedKey = "fanout-passed-on"

// maxActorBytes bounds the name of a user, in bytes.
const maxActorBytes = 256

// Forward marks a call as forwarded, and adds the trace that it belongs to, whether or not this agent sends traces.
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

// actorKey names the user whose call is forwarded. Since the key ends in -bin, the value may be any text.
const actorKey = "fanout-on-behalf-of-bin"

// OnBehalf forwards a call in the name of the user who made it.
func OnBehalf(ctx context.Context, actor string) context.Context {
	return metadata.AppendToOutgoingContext(Forward(ctx), actorKey, actor)
}

// ForwardedActor returns the user who made a forwarded call, or "".
func ForwardedActor(ctx context.Context) string {
	if v := metadata.ValueFromIncomingContext(ctx, actorKey); len(v) == 1 && len(v[0]) <= maxActorBytes &&
		utf8.ValidString(v[0]) {
		return v[0]
	}
	return ""
}

// traceKey has the span that a call belongs to, as W3C Trace Context defines it.
const traceKey = "traceparent"

// CallerTrace returns the span that a call belongs to, or "".
func CallerTrace(ctx context.Context) string {
	if v := metadata.ValueFromIncomingContext(ctx, traceKey); len(v) == 1 && tracing.Valid(v[0]) {
		return v[0]
	}
	return ""
}
