package main

import (
	"context"
	"regexp"

	"google.golang.org/grpc/metadata"
)

// traceparentPattern matches the traceparent header of W3C Trace Context. The agent validates the value again.
var traceparentPattern = regexp.MustCompile(`^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$`)

// withTrace returns a context whose calls belong to the trace in the environment variable TRACEPARENT, such as
// the trace of a CI pipeline. It returns ctx unchanged if the variable is not set or not valid.
func (a *app) withTrace(ctx context.Context) context.Context {
	if v := a.env("TRACEPARENT"); traceparentPattern.MatchString(v) {
		return metadata.AppendToOutgoingContext(ctx, "traceparent", v)
	}
	return ctx
}
