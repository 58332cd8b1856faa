package main

import (
	"context"
	"regexp"

	"google.golang.org/grpc/metadata"
)

// traceparentPattern matches the format of W3C Trace Context. The agent checks the value again.
var traceparentPattern = regexp.MustCompile(`^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$`)

// withTrace adds the trace in TRACEPARENT to a call, such as the trace of a CI pipeline.
func (a *app) withTrace(ctx context.Context) context.Context {
	if v := a.env("TRACEPARENT"); traceparentPattern.MatchString(v) {
		return metadata.AppendToOutgoingContext(ctx, "traceparent", v)
	}
	return ctx
}
