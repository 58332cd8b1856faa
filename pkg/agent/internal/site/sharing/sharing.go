// Package sharing finds out which members of a group use the same registry. Members that are unaware of a
// shared registry treat each push as several pushes, and write older images over newer ones.
//
// The addresses of registries prove nothing, so a member runs a probe: it writes a random blob that no
// manifest refers to, and asks the other members whether their registries have that blob. No backup contains
// the blob, and no replication copies it. Both members learn the result.
//
// The storage is the place where a registry keeps its images. Members share a registry if they use the same
// storage, even through different addresses.
//
// Probe results are kept only in memory. Each member derives a name for its storage from them (see name.go), and
// stores that name. It takes the place of the key registry.shared.
//
// Each member also announces the name in the group's catalog. The announced name may have a suffix for the
// member's layout, which is its registry.names and subscribe.platforms. Two members that have no probe result
// about each other count as sharing if their announced names are equal. So a restart or a network partition
// changes nothing, and a new member also learns about a member that is down. A member that has lost its store
// takes its name back from the catalog.
//
// A member probes when it starts, when it learns of a new member, and when its registry may have been
// replaced. The workers that handle refs wait for that probe. They do not wait for the retries that follow if
// a member has not answered.
package sharing

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// nameKey is the store's key for the name of the storage that this member has derived.
	nameKey = "shared-storage"
	// pollInterval is how often Run checks whether a probe is due. That check needs no request.
	pollInterval = time.Second
	// recheckEvery is the age from which Recheck repeats a probe. A missing or outdated result is probed at
	// once.
	recheckEvery = 20 * time.Second
	// maxWritePause bounds the pause after the registry has refused the blob.
	maxWritePause = time.Minute
	// maxAskPause bounds the pause after a member has not answered. The pause is long because each probe
	// leaves a blob behind. The delay does no harm: the other member runs its own probe when it is upgraded,
	// or when its registry is back.
	maxAskPause = 24 * time.Hour
)

// Deps are the dependencies of a Detector.
type Deps struct {
	Config *config.Config
	Node   *member.Member
	Router *route.Router
	// Registry is nil at a witness.
	Registry *local.Registry
	Checks   *local.Checks
	Store    naming.Store
	Desired  *desired.View
	Logger   *slog.Logger
}

// Detector runs the probes of one member. It owns the results and the name of the member's storage. Other
// parts of the agent read them through desired.View.
type Detector struct {
	Deps
	// probeLock is held during a probe.
	probeLock wait.Lock
	// storedName is the name that is in the store. After Open, only Run uses it.
	storedName string

	// mu guards the fields below.
	mu sync.Mutex
	// name is the name of the storage, without the suffix for the layout. It is empty if this member shares
	// its registry with no other member.
	name string
	// isNameUnknown is true from Open until RecallName, if neither the configuration nor the store has a name.
	isNameUnknown bool
	// results has the last result for each site. A member without an entry has not been asked yet.
	results map[string]probeResult
	// writeErr is the error of this member's registry in the last probe, or nil.
	writeErr error
}

// probeResult is the result of the last probe between this member and another one. There are three cases:
//
//   - probedAt is zero: the other member was never asked. recordResult sets that time.
//   - probedAt is set, and member is nil: the probe brought no answer.
//   - member is set: isShared has the answer.
type probeResult struct {
	// member is the other member's description of itself. It is nil if that member did not answer.
	member *adminv1.RegistryUser
	// isShared is true if both members use the same registry.
	isShared bool
	probedAt time.Time
	// announcedName is the announced name that the catalog had for the other member at probedAt.
	announcedName string
	// retryPause is the time until a member that did not answer is asked again.
	retryPause time.Duration
}

// isAnswered reports whether the other member has answered the probe.
func (r probeResult) isAnswered() bool { return r.member != nil }

// Open returns a Detector that starts with the storage name from the last run of the agent. Call it before the
// node runs.
func Open(deps Deps) (*Detector, error) {
	d := &Detector{Deps: deps, results: map[string]probeResult{}}
	if err := d.Store.ReadValue(nameKey, &d.storedName); err != nil {
		return nil, err
	}
	if d.Registry != nil {
		d.name = cmp.Or(d.Config.Registry.Shared, d.storedName)
		d.isNameUnknown = d.name == ""
	}
	d.announce()
	return d, nil
}

// RecallName takes the name of the storage from the catalog, if Open has found none. The store may have been lost,
// and no probe finds a member that is down. Call it when the member has its catalog, before any worker runs.
func (d *Detector) RecallName() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.isNameUnknown {
		return
	}

	d.name = desired.StorageWord(d.Node.Catalog().Member(d.Config.Site).GetShared())
	d.isNameUnknown = false
	d.announce()
}

// Check probes the members that have not been asked yet, or whose result is outdated. It does nothing if
// registry.shared is configured. A worker calls it before it decides about a tag. If the registry refuses the
// blob, the worker continues with the known name, since a full registry must still have its old tags removed.
func (d *Detector) Check(ctx context.Context) {
	var noCutoff time.Time // no result is too old
	d.probeOlderThan(ctx, noCutoff)
}

// Recheck is like Check, but it also probes the members whose result is older than recheckEvery. It is for a
// worker that has a reason to distrust the results.
func (d *Detector) Recheck(ctx context.Context) { d.probeOlderThan(ctx, time.Now().Add(-recheckEvery)) }

// probeOlderThan probes each member whose result is missing, outdated, or no newer than cutoff. A missing
// result has the zero time, so even a zero cutoff selects it.
func (d *Detector) probeOlderThan(ctx context.Context, cutoff time.Time) {
	isDue := func(m *catalogv1.Member, result probeResult) bool {
		return !result.probedAt.After(cutoff) || d.isOutdated(m, result)
	}
	if d.Config.Registry.Shared != "" || len(d.membersWith(isDue)) == 0 {
		return
	}

	if err := d.probeLock.Lock(ctx); err != nil {
		return
	}
	defer d.probeLock.Unlock()

	members := d.membersWith(isDue) // another worker may have asked them in the meantime
	if err := d.probe(ctx, members); err != nil && ctx.Err() == nil {
		// Record a result without an answer for each member, so that Run repeats the probe and other workers
		// do not wait for it.
		for _, m := range members {
			d.recordResult(m.GetSite(), probeResult{})
		}
	}
}

// Forget drops all probe results. Call it when the registry may have been replaced. The name of the storage
// stays until a probe refutes it.
func (d *Detector) Forget() {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.results)
	d.announce()
}

// Unknown returns the connected members that may or may not use this registry: no probe has an answer from
// them, and nothing else decides. writeErr is not nil if this registry has refused the blob of the last probe.
func (d *Detector) Unknown() (sites []string, writeErr error) {
	isUnanswered := func(m *catalogv1.Member, result probeResult) bool { return !result.isAnswered() && d.isConnected(m) }
	for _, m := range d.membersWith(isUnanswered) {
		if !d.isKnownWithoutProbe(m) {
			sites = append(sites, m.GetSite())
		}
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	return sites, d.writeErr
}

// isKnownWithoutProbe reports whether it is clear without a probe if a member uses this registry.
func (d *Detector) isKnownWithoutProbe(m *catalogv1.Member) bool {
	if m.GetRegistryType() == "embedded" {
		return true // no other member uses that registry
	}
	if d.Desired.SharesWith(m.GetSite()) {
		return true // the announced names are equal
	}
	// A configured name decides if the other member has a name to compare it with.
	return d.Config.Registry.Shared != "" && m.GetShared() != ""
}

// Run probes in the background until ctx ends. It asks the members that no worker has asked, repeats the
// probes that got no answer, and stores the name of the storage. Call it only after the member has its
// catalog.
func (d *Detector) Run(ctx context.Context) {
	// Each probe writes a blob. While that fails, the pause before the next write doubles.
	var pause time.Duration
	var nextWrite time.Time
	for {
		isRegistryUp := d.Checks.State().Err == nil
		if isRegistryUp && !time.Now().Before(nextWrite) {
			if err := d.probeDue(ctx); err != nil {
				pause = min(2*pause+pollInterval, maxWritePause)
			} else {
				pause = 0
			}
			nextWrite = time.Now().Add(pause)
		}
		d.storeName(d.updateName())

		if !wait.Sleep(ctx, pollInterval) {
			return
		}
	}
}

// probeDue probes the members that have no result or an outdated one, and the connected members whose retry is
// due.
func (d *Detector) probeDue(ctx context.Context) error {
	if err := d.probeLock.Lock(ctx); err != nil {
		return err
	}
	defer d.probeLock.Unlock()

	isDue := func(m *catalogv1.Member, result probeResult) bool {
		neverAsked := result.probedAt.IsZero()
		if neverAsked || d.isOutdated(m, result) {
			return true
		}
		return !result.isAnswered() && time.Since(result.probedAt) >= result.retryPause && d.isConnected(m)
	}
	return d.probe(ctx, d.membersWith(isDue))
}

// isOutdated reports whether a member has a new announced name (Member.Shared) that contradicts the probe
// result. The member may have changed its registry while the two members could not reach each other. d.mu must
// be held.
func (d *Detector) isOutdated(m *catalogv1.Member, result probeResult) bool {
	hasNewName := m.GetShared() != result.announcedName
	if !result.isAnswered() || !hasNewName {
		return false
	}
	isSharedByName := d.name != "" && desired.StorageWord(m.GetShared()) == d.name
	return isSharedByName != result.isShared
}

// isConnected reports whether a member is connected to the leader.
func (d *Detector) isConnected(m *catalogv1.Member) bool {
	return slices.ContainsFunc(d.Node.Roster().Members, func(p tree.Peer) bool { return p.Site == m.GetSite() })
}

// otherMembers returns the other members that have a registry. It leaves out members without a registry type,
// which have never run.
func (d *Detector) otherMembers() (members []*catalogv1.Member) {
	for _, m := range d.Node.Catalog().Members() {
		hasRegistry := m.GetRegistryType() != "" && m.GetRegistryType() != "none"
		if hasRegistry && m.GetSite() != d.Config.Site {
			members = append(members, m)
		}
	}
	return members
}

// membersWith returns the other members for which match returns true. It calls match with d.mu held, and
// passes the member's last result.
func (d *Detector) membersWith(match func(*catalogv1.Member, probeResult) bool) []*catalogv1.Member {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.DeleteFunc(d.otherMembers(), func(m *catalogv1.Member) bool {
		return !match(m, d.results[m.GetSite()])
	})
}

// recordResult replaces the probe result for a member. For a member that did not answer, it doubles the pause
// before the next probe.
func (d *Detector) recordResult(site string, result probeResult) {
	d.mu.Lock()
	defer d.mu.Unlock()

	result.probedAt = time.Now()
	result.announcedName = d.Node.Catalog().Member(site).GetShared()
	if !result.isAnswered() {
		result.retryPause = min(2*d.results[site].retryPause+pollInterval, maxAskPause)
	}
	d.results[site] = result
	d.announce()
}

// updateName derives the name of the storage from the probe results and from the names of the other members,
// and returns it.
func (d *Detector) updateName() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.Config.Registry.Shared != "" || d.isNameUnknown || !d.Node.HasCatalog() {
		return d.name
	}

	if name := chooseName(d.Config.Site, d.name, d.otherMembers(), d.results); name != d.name {
		d.name = name
		d.announce()
		d.Logger.Info("the members that share this registry have changed", "members", d.Desired.SharingMembers())
	}
	return d.name
}

// announce builds this member's announced name, and passes it to the group. It also passes that name and the
// probe results to the other parts of this agent. d.mu must be held.
func (d *Detector) announce() {
	own := d.self()
	sharing := desired.Sharing{Name: desired.StorageName(d.Config, d.name), Probed: map[string]bool{}}
	for site, result := range d.results {
		if !result.isAnswered() {
			continue
		}
		if own.GetShared() != "" && result.member.GetShared() != "" {
			continue // both members have configured registry.shared, so those names decide
		}
		// Members with different layouts can't use each other's images, so they do not count as sharing.
		sharing.Probed[site] = result.isShared && result.member.GetLayout() == own.GetLayout()
	}

	d.Desired.SetSharing(sharing)
	if d.isNameUnknown {
		d.Node.KeepShared()
	} else {
		d.Node.SetShared(sharing.Name)
	}
}

// storeName writes the name to the store if it has changed. After a failure, Run calls it again.
func (d *Detector) storeName(name string) {
	if name == d.storedName {
		return
	}
	if err := d.Store.WriteValue(nameKey, name); err != nil {
		d.Logger.Debug("the name of the shared storage was not stored", "error", err)
		return
	}
	d.storedName = name
}
