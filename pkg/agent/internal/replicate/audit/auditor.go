// Package audit compares the content of a site's registry with the catalog, and repairs what is missing or
// damaged.
//
// It does so in two ways. A verification (verify.go) runs when a person asks for it, and reports every
// difference. The scrub (scrub.go) runs in the background, and reads all content once in each interval. Both
// use a checker (check.go) to query the registry. To repair a ref, they queue it, so that it is delivered
// again (repair.go).
package audit

import (
	"context"
	"log/slog"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
)

// Auditor compares this site's registry with the catalog, down to the bytes, and repairs it.
type Auditor struct {
	Config *config.Config
	Env    *env.Env
	// Registry is nil at a witness, which has no registry.
	Registry *local.Registry
	Store    naming.Store
	Desired  *desired.View
	Refs     *refs.Table

	// Content reads the manifests that this site has.
	Content *source.Local
	// Sites asks other sites for content that this registry has lost.
	Sites *source.Sites

	// HoldContent delivers the content of a record, and protects it from garbage collection with a hold tag.
	HoldContent func(context.Context, *catalogv1.Record) error
	// Failures returns how many times in a row the work on a queue key has failed.
	Failures func(queue.Key) int
	// FirstSweep is closed when the first sweep has ended.
	FirstSweep <-chan struct{}

	// Summarize returns a short description of an error for the operator.
	Summarize    func(error) string
	ScrubMetrics telemetry.ScrubMetrics
	Events       *telemetry.Events
	Logger       *slog.Logger
}
