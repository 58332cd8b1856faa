// Package replication migrates a company from Harbor's replication rules to fanout. It imports the rules,
// compares them with what fanout would deliver, replaces them (a cutover), and gives them back (an undo).
//
// During the migration, the sites run in shadow mode: they only compare and report. A cutover disables a rule
// and creates a takeover, which makes the sites deliver the rule's repositories although they are in shadow mode.
//
// Each operation has three steps:
//
//  1. Gather (gather.go): read Harbor and the fabric into a state, and change nothing.
//  2. Decide (state.go, takeover.go, notes.go, tags.go, report.go, plan.go): compute a report or a plan from
//     that state, without I/O.
//  3. Act (cutover.go): carry out a plan, in an order that never lets Harbor and fanout write at the same time.
//
// The results are documents of pkg/view. The package stores nothing itself. The progress is recorded in the
// cutover note, which is a remark in the description of Harbor's rule, and in the takeovers of the fabric. So an
// interrupted operation can simply be run again.
package replication

import (
	"context"
	"iter"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Migration performs the operations on the rules of one Harbor.
type Migration struct {
	Harbor Harbor
	Fabric Fabric
	// Notify receives messages for the user while Cutover or Undo runs.
	Notify func(text string)
}

// Harbor is the part of *harbor.Client that a migration uses.
type Harbor interface {
	URL() string
	Policies(ctx context.Context) ([]harbor.Policy, error)
	Executions(ctx context.Context, policy int64) iter.Seq2[harbor.Execution, error]

	Projects(ctx context.Context) ([]harbor.Project, error)
	Repositories(ctx context.Context) ([]string, error)
	HasTags(ctx context.Context, repository string) (bool, error)
	Labels(ctx context.Context, repository, reference string) ([]string, error)

	Replace(ctx context.Context, policy int64, name string) error
	ReplaceDisabled(ctx context.Context, policy int64, name string) error
	Restore(ctx context.Context, policy int64) error
}

// Fabric is the part of the API of an agent at headquarters that a migration uses.
type Fabric interface {
	// Tree returns all groups and sites.
	Tree(ctx context.Context) (*adminv1.TreeResponse, error)
	// Group returns the settings and subscriptions of a group.
	Group(ctx context.Context, path string) (*adminv1.DescribeResponse, error)
	// Images returns the images in the catalog.
	Images(ctx context.Context) ([]catalog.Ref, error)
	// Access returns the table with the grants and takeovers.
	Access(ctx context.Context) (*catalogv1.Access, error)
	// Pending calls f with each page of the refs that a site has reported as different from the catalog.
	Pending(ctx context.Context, site string, f func(*adminv1.PendingResponse)) error
	// ServedDigests returns the digests that the registry of a site serves now, by ref. It omits refs that
	// were not looked up.
	ServedDigests(ctx context.Context, site string, refs []string) (map[string]string, error)

	// Publish publishes the image that headquarters' registries serve for a ref, unless the ref is deleted or
	// in a rollout.
	Publish(ctx context.Context, ref catalog.Ref) error
	// TakeOver creates the named takeover. The sites then deliver the repositories although they are in shadow
	// mode.
	TakeOver(ctx context.Context, name string, sites, repositories []string) error
	// GiveBack ends the named takeover.
	GiveBack(ctx context.Context, name string) error
}
