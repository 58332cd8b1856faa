// Package publish enters the pushes and deletions at the registries of headquarters in the catalog. At every
// site, it also follows the registry's notifications, and compares the referrers of a ref with its record.
//
// A referrer is a manifest that is attached to another manifest, its subject. Signatures are referrers. A
// registry without the referrers API lists them under a fallback tag, which is named after the digest of the
// subject.
package publish

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/admission"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// Node is this site's member of its raft group.
type Node interface {
	// Propose proposes changes to the leader, and returns the result of each.
	Propose(ctx context.Context, actor string, changes ...*catalogv1.Change) ([]catalog.Result, error)
	// Change proposes one change, for a caller that needs only its error.
	Change(ctx context.Context, actor string, c *catalogv1.Change) error
	// IsRoot reports whether this site is the leader of its group.
	IsRoot() bool
}

// History answers questions about the past of the registry. *history.History implements it.
type History interface {
	BeforePublish(ctx context.Context, repo string)
	// BaselineAt returns when the agent listed the tags that a repository had before the agent. All other tags
	// were pushed later.
	BaselineAt(repo string) time.Time
	PushedHere(*catalogv1.Record) bool
}

// Deliverer restores tags and referrers that the registry lacks. *deliver.Deliverer implements it.
type Deliverer interface {
	// CheckTurn returns an error unless this site may change the tag now. Members that share a storage take
	// turns.
	CheckTurn(context.Context, *catalogv1.Record) error
	Deliver(ctx context.Context, rec *catalogv1.Record, observed string) error
	// NoteSkipped notes the earlier images of a record that this registry never got, so that they are fetched
	// later.
	NoteSkipped(wanted *catalogv1.Record) error
}

// Deps contains the dependencies of a Publisher.
type Deps struct {
	Config *config.Config
	Env    *env.Env
	// Registry is nil at a witness, which has no registry.
	Registry *local.Registry
	Checks   *local.Checks
	Content  *source.Local
	Store    naming.Store
	Desired  *desired.View
	Refs     *refs.Table

	Node      Node
	History   History
	Deliverer Deliverer
	Queue     *queue.Queue

	// Policies returns the faults of the current policies.
	Policies func() *faults.Policies
	// Admission gets the verdicts that the policies require.
	Admission *admission.Checker
	// Promotions finds the images that were promoted from one repository into another.
	Promotions *desired.Promotions
	// HasRemoved reports whether this site has carried out the purge of an image.
	HasRemoved func(repo, digest string) (bool, error)
	// CheckProject returns an error while the groups would treat the private project of a repository as
	// public, so that nothing must be published there. It may be nil.
	CheckProject func(ctx context.Context, repo string) error
	// Published is called with each image that this site has published, and must not block. It may be nil.
	Published func(rec *catalogv1.Record, digest string)

	Counts *telemetry.Counts
	Events *telemetry.Events
	Tracer telemetry.Tracer
	Logger *slog.Logger
}

// Publisher publishes what is pushed to a registry of headquarters. It also keeps the state that results from
// the registry's notifications.
type Publisher struct {
	Deps

	// Webhooks tracks which notifications were accepted and which were refused.
	Webhooks Webhooks
	// Announced has the changes that the registry has reported and does not serve yet.
	Announced *announcements

	// pushedReferrers has the referrers whose pushes the registry has reported.
	pushedReferrers pushedReferrers
	// referrerChanges has the repositories in which referrers have recently changed.
	referrerChanges referrerChanges
	// waitingSignatures is the set of the tags of signatures that wait for their subjects.
	waitingSignatures lru.Cache[catalog.Ref, struct{}]
	// proposing has a lock for each ref. Publish holds it from the proposal until the result is stored.
	proposing wait.Locks
	// lastHighest caches the last result of isHighestUndated.
	lastHighest atomic.Pointer[highestVersion]
}

// Open returns a Publisher. It reads from the store when an earlier process last accepted a webhook.
func Open(deps Deps) (*Publisher, error) {
	p := &Publisher{
		Deps:              deps,
		Announced:         newAnnouncements(),
		waitingSignatures: lru.New[catalog.Ref, struct{}](maxWaitingSignatures),
	}
	err := p.Store.ReadValue(acceptedKey, &p.Webhooks.Stored)
	p.Webhooks.acceptedAt = p.Webhooks.Stored
	return p, err
}
