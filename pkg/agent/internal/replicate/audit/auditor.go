// Package audit compares what the registry really has with the catalog, on request and in the background, and
// repairs it.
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
	Config   *config.Config
	Env      *env.Env
	Registry *local.Registry // nil at a witness
	Store    naming.Store
	Desired  *desired.View
	Refs     *refs.Table
	Content  *source.Local
	// Sites has what the registry has lost.
	Sites *source.Sites
	// HoldContent makes the registry hold the content of a record.
	HoldContent func(context.Context, *catalogv1.Record) error
	// Failures returns how often work on a key has failed in a row.
	Failures func(queue.Key) int
	// FirstSweep is closed when the first sweep has ended.
	FirstSweep <-chan struct{}

	Summarize    func(error) string
	ScrubMetrics telemetry.ScrubMetrics
	Events       *telemetry.Events
	Logger       *slog.Logger
}
