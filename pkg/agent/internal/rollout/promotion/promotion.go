// Package promotion finds out what a promotion does, before it starts: which images the refs get, in which waves, and
// whether the sites are ready for them.
package promotion

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Node is the root's member of headquarters. *member.Member implements it.
type Node interface {
	Catalog() *catalog.Snapshot
	Health(...catalog.Ref) tree.HealthView
	WaitForLevel(ctx context.Context, level uint32) bool
	Change(ctx context.Context, actor string, c *catalogv1.Change) error
	ChangeOrReason(ctx context.Context, actor string, changes ...*catalogv1.Change) (unchanged string, err error)
}

// Content reads images in the root's registry. *source.Local implements it.
type Content interface {
	ReadManifest(ctx context.Context, repo, digest string) (store.Manifest, error)
	ReadToPublish(ctx context.Context, repo, digest string) (*catalogv1.Descriptor, registry.Closure, error)
	ContentSize(ctx context.Context, repo string, root *catalogv1.Descriptor) (bytes, largest int64)
}

// Doctor checks a site before it receives content. *diagnose.Doctor implements it.
type Doctor interface {
	Readiness(context.Context, []*adminv1.Need) *adminv1.ReadyResponse
	FixUnreachable(site string) string
}

// Planner plans promotions at headquarters' root.
type Planner struct {
	Config    *config.Config
	Node      Node
	Router    *route.Router
	Registry  *local.Registry // nil at a witness
	Content   Content
	Doctor    Doctor
	Overview  *overview.Overview
	Explainer *causes.Explainer
	Events    *telemetry.Events

	// Record returns a ref's record as it is in the catalog, and as it applies to headquarters.
	Record func(catalog.Ref) (raw, rec *catalogv1.Record)
	// Policies returns the policies with their faults.
	Policies func() *faults.Policies
	// CatalogName translates the name of a repository in the registry.
	CatalogName func(name string) (repo string, known bool)
	// ReferrersOf returns the referrers that would be published with an image.
	ReferrersOf func(
		ctx context.Context, ref catalog.Ref, digest string, manifests []registry.Manifest,
	) ([]*catalogv1.Descriptor, error)
	// Look asks a site of headquarters what its registry shows under a ref, for a user.
	Look func(ctx context.Context, site string, ref catalog.Ref, user string) (*adminv1.PublishResponse, error)
	// Publish has a site of headquarters publish what its registry shows under a ref, for a user.
	Publish func(ctx context.Context, site string, ref catalog.Ref, user string) error
}
