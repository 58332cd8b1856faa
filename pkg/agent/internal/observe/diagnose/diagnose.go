// Package diagnose answers three questions about what is wrong:
//
//   - Doctor.Examine checks this agent and its registry, for "fanoutctl doctor".
//   - Doctor.Readiness checks a site that is about to receive the content of a rollout.
//   - Why explains why a ref is not at a site, for "fanoutctl why".
//
// Package problem decides what counts as a problem, and how severe it is. Doctor and Why present its list of
// problems: see problems.go. Doctor adds the results of its own probes, and details that are available only on
// this machine, such as the names of files.
//
// # Comparing the members of a group
//
// A group must survive the loss of any machine. The agents replicate the catalog and the certificate
// authority. Everything else on a machine belongs to the people who run it: the join command copies it once,
// and no agent overwrites it. So the members can drift apart. Each member reports two kinds of items, and
// Compare finds the differences:
//
//   - Settings must be equal at all members.
//   - An essential is something that a member needs in order to take over from another member, such as the
//     signing key. It has a version, and a member with a lower version gets a warning.
//
// Members that do not report an item are left out of its comparison. The items are not stored.
package diagnose

import (
	"context"
	"slices"
	"sync"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/projects"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/sharing"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/space"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// doctorTimeout limits one request to another agent.
	doctorTimeout = 5 * time.Second
	// rightsTimeout limits the check of the account's rights in the registry.
	rightsTimeout = 12 * time.Second
	// MemberTimeout limits the time for all checks of another member. The timeout of fanoutctl is longer.
	MemberTimeout = 25 * time.Second
)

// Doctor runs the checks that find out what is wrong with this agent, its group and its registry.
type Doctor struct {
	Config   *config.Config
	Env      *env.Env
	Identity *identity.Source // nil without TLS
	Login    *login.Provider  // nil if people can't log in

	Node     *member.Member
	Peers    *peers.Peers
	Issuer   *issuer.Issuer
	Router   *route.Router
	Overview *overview.Overview
	Notify   *notify.Targets

	Desired *desired.View
	Refs    *refs.Table
	Spool   *store.Spool
	Disk    *space.Disk
	Faults  *faults.Known
	Fetcher *transfer.Fetcher
	Guard   *projects.Guard

	// Conditions returns the site's current conditions, which are the facts that it reports about itself.
	Conditions func() problem.Report
	// Pull returns the state of the pull rules that the registry applies, as the site reports it.
	Pull func() *treev1.PullState
	// ImageSaving estimates how many of an image's missing bytes need not be transferred, thanks to deltas.
	ImageSaving func(repo string, missing int64) int64
	Explainer   *causes.Explainer

	// Registry and the fields that follow it concern this site's registry. Registry is nil at a witness.
	Registry  *local.Registry
	Checks    *local.Checks
	Sharing   *sharing.Detector
	Publisher *publish.Publisher
	Missing   *reconciler.Missing
	Existing  *history.Existing
	Webhooks  *reconciler.Webhooks

	// HookWait overrides the constant HookWait if it is not 0. Tests in which no webhook will arrive set it.
	HookWait time.Duration

	// File reads the configuration file again. It is nil if the agent has no such file.
	File interface {
		Load() (*config.Config, error)
	}
}

// States of a check.
const (
	CheckOK   = "ok"
	CheckWarn = "warn"
	CheckFail = "fail"
	// checkUnknown means that the result can't be determined from this site.
	checkUnknown = "unknown"
)

// Check is the result of one check, which "fanoutctl doctor" prints as one entry. Create it with pass, Warn,
// Fail or Unknown.
type Check struct {
	Name, State, Detail string
	// Fix is what a person should do. It is empty if all is well.
	Fix string

	// err is the complete error text, if Detail is only a summary of an error.
	err string
	// cause identifies the entry of the list of problems that is about the same matter as this check, such as
	// cause.DiskLow. It is empty if there is no such entry. A passed check can have a cause, too.
	cause string
	// manualLink links to the manual's section about the problem that the check has found. It is empty if
	// there is no problem.
	manualLink string
}

// pass returns a check that found nothing wrong.
func pass(name, detail string) Check { return Check{Name: name, State: CheckOK, Detail: detail} }

// Warn returns a check that found a risk.
func Warn(name, detail, fix string) Check {
	return Check{Name: name, State: CheckWarn, Detail: detail, Fix: fix}
}

// Fail returns a check that found a problem.
func Fail(name, detail, fix string) Check {
	return Check{Name: name, State: CheckFail, Detail: detail, Fix: fix}
}

// Unknown returns a check that could not be made.
func Unknown(name, detail string) Check {
	return Check{Name: name, State: checkUnknown, Detail: detail}
}

// withError returns a copy of the check that includes the complete text of err.
func (c Check) withError(err error) Check {
	c.err = wording.Error(err)
	return c
}

// withCause returns a copy of the check that covers the problem with the given cause. withProblems adds no
// second check for that problem.
func (c Check) withCause(cause string) Check {
	c.cause = cause
	return c
}

// Message converts the check to its protobuf message.
func (c Check) Message() *adminv1.Check {
	if c.manualLink != "" {
		c.Fix += "; see " + c.manualLink
	}
	return &adminv1.Check{Name: c.Name, State: c.State, Detail: c.Detail, Mend: c.Fix, Error: c.err}
}

// inParallel calls f concurrently for each index from 0 to n-1, and returns the results in that order.
func inParallel[T any](n int, f func(i int) T) []T {
	out := make([]T, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { out[i] = f(i) })
	}
	wg.Wait()
	return out
}

// Examine runs all checks of this site, and returns their results in a fixed order.
func (d *Doctor) Examine(ctx context.Context) []Check {
	// Check the configuration, the group and the network.
	checks := append(d.checkConfig(), d.checkSettings(), d.checkMembership(), d.checkEpoch())
	checks = append(checks, d.checkQuorum(ctx).withCause(cause.NoLeader))
	checks = append(checks, d.checkClones()...)
	checks = append(checks, d.checkNotify()...)
	checks = append(checks, d.checkPorts(ctx)...)
	checks = append(checks, d.checkClocks(ctx)...)

	// Check the credentials, the disk, the parents and the registry's clients.
	checks = append(checks, d.checkCertificates(d.Env.Now())...)
	checks = append(checks, d.checkAuthority(ctx)...)
	checks = append(checks, d.checkOldAuthority()...)
	checks = append(checks, d.checkAccess(), d.checkDisk())
	checks = append(checks, d.checkLogin(ctx)...)
	checks = append(checks, d.checkTrust(d.Env.Now())...)
	isOnlySite := len(d.Node.Catalog().Members()) < 2 && !d.hasGroupsBelow()
	checks = append(checks, checkRootKey(d.Config, isOnlySite)...)
	checks = append(checks, d.checkParents(ctx)...)
	checks = append(checks, d.checkClients()...)
	checks = append(checks, d.checkPasswords()...)

	// Check the registry, the duties of headquarters, and the sites below.
	checks = append(checks, d.examineRegistry(ctx)...)

	if d.Config.Headquarters() {
		checks = append(checks, d.checkBackup(d.Env.Now()), d.checkRolloutAddresses())
		checks = append(checks, d.checkUnusedSettings()...)
	}
	checks = append(checks, d.checkPullsBelow()...)
	checks = append(checks, d.CheckWebhooksBelow()...)

	// Merge in the faults, conditions and problems that are known without a probe.
	checks = d.withFaults(checks)
	checks = withConditions(checks, d.Conditions())
	return withProblems(checks, d.Overview.ProblemsForDoctor(), d.Config.Group)
}

// examineRegistry runs the checks of this site's registry.
func (d *Doctor) examineRegistry(ctx context.Context) (checks []Check) {
	if d.Registry == nil {
		return nil // a witness has no registry
	}
	// The checks push a test image, which a suspended headquarters must not do: it has lost its data, is being
	// restored, or was replaced.
	if d.Node.Suspended() {
		return []Check{Unknown("registry", "it is not tested while this headquarters must change nothing there")}
	}

	checks = append(checks, d.CheckRights(ctx)...)
	checks = append(checks, d.checkSharing()...)
	checks = append(checks, d.CheckMissing(ctx)...)
	checks = append(checks, d.checkTagRules(ctx)...)
	checks = append(checks, d.checkPulls()...)
	checks = append(checks, d.checkRescans(ctx)...)
	checks = append(checks, d.CheckNotifications(ctx)...)
	checks = append(checks, d.CheckSweep())
	if d.Config.Headquarters() {
		checks = append(checks, d.CheckExisting(), d.CheckPushes())
	}
	return checks
}

// genericCauses lists the causes for which registryFailed prefers the fix of its caller to the standard fix.
// The caller can name the operation that it tried, and the right that this operation needs.
var genericCauses = []string{
	"rights", "rights-read", "rights-delete", "registry-lacks", "registry-refuses",
	"registry-answer", "agent-error",
}

// registryFailed returns a failed check for an error of the registry, with the same explanation that
// "fanoutctl why" gives. The argument fix is used only if the cause of the error is in genericCauses.
func (d *Doctor) registryFailed(name string, err error, fix string) Check {
	probeRef := catalog.Ref{Repository: registry.ScratchRepository, Tag: registry.MarkerTag(d.Config.Site)}
	trouble := d.Explainer.Explain(probeRef, err)
	if !slices.Contains(genericCauses, causes.Exact(trouble)) {
		fix = trouble.GetMend()
	}
	return Fail(name, d.Explainer.Summarize(err), fix).withError(err).withCause(causes.Exact(trouble))
}
