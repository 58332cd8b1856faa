// Package keeper keeps a registry equal to the catalog. Workers reconcile the refs in a queue. Notifications
// and the catalog fill the queue, and a sweep of the whole registry finds what no notification reported.
//
// A ref is reconciled in three steps: gather collects the facts, decide returns what to do, and carryOut does
// it.
package keeper

import (
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/deliver"
	"github.com/fanout-io/fanout/pkg/agent/internal/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
)

// Keeper keeps this site's registry equal to the catalog.
type Keeper struct {
	*local.Site
	Auditor   *audit.Auditor
	Deliverer *deliver.Deliverer
	History   *history.History
	Publisher *publish.Publisher
	Source    *source.Finder

	Sweeper         *sweeper
	RecheckRegistry work.Nudge // the registry may not answer: check it now

	searchingMissing *wait.Lock // one search for missing repositories at a time
	webhooks         *webhooks
	warned           *warnings
}

// New completes a keeper whose other parts are given.
func New(k Keeper) *Keeper {
	k.searchingMissing, k.RecheckRegistry, k.webhooks, k.warned = new(wait.Lock), work.NewNudge(), new(webhooks), newWarnings()
	k.Sweeper = NewSweeper(&k)
	return &k
}
