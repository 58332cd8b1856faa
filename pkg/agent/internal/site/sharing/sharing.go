// Package sharing finds out which members of a group use the same registry. Members that don't know it take each push for
// several, and write older images over newer ones.
//
// Addresses prove nothing, so a member probes: it writes a random blob that no manifest names, and asks the others whether
// their registries have it. No backup has that blob, and no replication copies it. Both ends learn the result, the finding.
//
// Findings are in memory. What lasts is the name of the storage, which takes the place of registry.shared. Each member
// derives its name from its findings (name.go), stores it, and announces it to the group, whose catalog keeps it. Members
// without a finding about each other share if their names are equal. So a restart or a partition changes nothing, and a new
// member also learns about one that is down.
//
// A member probes when it starts, when it learns of a new member, and when its registry may have been replaced. Its workers
// wait for that probe, but not for the later ones that follow if a member has not answered.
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
	// nameKey is the key in the store of the name that this member has found.
	nameKey = "shared-storage"
	// pollEvery is how often Run looks for something to do. That costs no request.
	pollEvery = time.Second
	// recheckEvery is the least time between two probes of Recheck, however many tags cause a doubt.
	recheckEvery = 20 * time.Second
	// maxWritePause bounds the pause after the registry has refused the blob.
	maxWritePause = time.Minute
	// maxAskPause bounds the pause after a member has not answered. It is long because each probe leaves a blob, and
	// because that member probes by itself when it is upgraded or its registry is back.
	maxAskPause = 24 * time.Hour
)

// Deps is what a Detector needs.
type Deps struct {
	Config   *config.Config
	Node     *member.Member
	Router   *route.Router
	Registry *local.Registry // nil at a witness
	Checks   *local.Checks
	Store    naming.Store
	Desired  *desired.View
	Logger   *slog.Logger
}

// Detector owns the findings of a member and the name of its storage. Other parts read them through desired.View.
type Detector struct {
	Deps
	probeLock  wait.Lock // one probe at a time
	storedName string    // the name in the store; only Run uses it

	mu       sync.Mutex
	name     string                 // empty: this member shares with none
	results  map[string]probeResult // by site; a member without one was not asked yet
	writeErr error                  // why the last probe could not write its blob
}

// probeResult is the result of the last probe between this member and another one.
type probeResult struct {
	member   *adminv1.RegistryUser // nil: there was no answer
	isShared bool                  // both use one registry
	probedAt time.Time
	// announcedName is the name that the member had in the catalog then.
	announcedName string
	// retryPause is the time until a member that has not answered is asked again.
	retryPause time.Duration
}

// Open returns the detector of a member, with the name that an earlier process stored. Call it before the node runs.
func Open(deps Deps) (*Detector, error) {
	d := &Detector{Deps: deps, results: map[string]probeResult{}}
	if err := d.Store.ReadValue(nameKey, &d.storedName); err != nil {
		return nil, err
	}
	if d.Registry != nil {
		d.name = cmp.Or(d.Config.Registry.Shared, d.storedName)
	}
	d.announce()
	return d, nil
}

// Check probes unless all members were asked. A worker calls it before it decides about a tag. If the registry refuses
// the blob, the worker continues with the name that is known: a full registry must still have its old tags removed.
func (d *Detector) Check(ctx context.Context) { d.checkAfter(ctx, time.Time{}) }

// Recheck is Check for a worker that has a reason to doubt the findings. Only recent ones count.
func (d *Detector) Recheck(ctx context.Context) { d.checkAfter(ctx, time.Now().Add(-recheckEvery)) }

func (d *Detector) checkAfter(ctx context.Context, after time.Time) {
	due := func(m *catalogv1.Member, f probeResult) bool { return !f.probedAt.After(after) || d.isOutdated(m, f) }
	if d.Config.Registry.Shared != "" || len(d.membersWith(due)) == 0 {
		return
	}
	if err := d.probeLock.Lock(ctx); err != nil {
		return
	}
	defer d.probeLock.Unlock()
	members := d.membersWith(due) // another worker may have asked them meanwhile
	if err := d.probe(ctx, members); err != nil && ctx.Err() == nil {
		for _, m := range members {
			d.recordResult(m.GetSite(), probeResult{})
		}
	}
}

// Forget drops all findings, because the registry may have been replaced. The name stays until a probe refutes it.
func (d *Detector) Forget() {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.results)
	d.announce()
}

// Unknown returns the running members of which it is not known whether they use this registry. writeErr is set if that is
// because the registry has refused the blob.
func (d *Detector) Unknown() (sites []string, writeErr error) {
	for _, m := range d.membersWith(func(m *catalogv1.Member, f probeResult) bool { return f.member == nil && d.isConnected(m) }) {
		hasOwn := m.GetRegistryType() == "embedded"
		named := d.Desired.SharesWith(m.GetSite()) || m.GetShared() != "" && d.Config.Registry.Shared != ""
		if !hasOwn && !named {
			sites = append(sites, m.GetSite())
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return sites, d.writeErr
}

// Run probes without a worker, repeats the probes that had no result, and stores the name. It ends with ctx. The member must
// have its catalog.
func (d *Detector) Run(ctx context.Context) {
	var pause time.Duration
	var nextWrite time.Time
	for alive := true; alive; alive = wait.Sleep(ctx, pollEvery) {
		if d.Checks.State().Err == nil && !time.Now().Before(nextWrite) {
			if err := d.probeDue(ctx); err != nil {
				pause = min(2*pause+pollEvery, maxWritePause)
			} else {
				pause = 0
			}
			nextWrite = time.Now().Add(pause)
		}
		d.storeName(d.updateName())
	}
}

func (d *Detector) probeDue(ctx context.Context) error {
	if err := d.probeLock.Lock(ctx); err != nil {
		return err
	}
	defer d.probeLock.Unlock()
	return d.probe(ctx, d.membersWith(func(m *catalogv1.Member, f probeResult) bool {
		if f.probedAt.IsZero() || d.isOutdated(m, f) {
			return true
		}
		return f.member == nil && time.Since(f.probedAt) >= f.retryPause && d.isConnected(m)
	}))
}

// isOutdated reports whether a member has announced a new name that contradicts the finding. It may have got another
// registry while the two could not reach each other.
func (d *Detector) isOutdated(m *catalogv1.Member, result probeResult) bool {
	sameName := d.name != "" && desired.StorageWord(m.GetShared()) == d.name
	return result.member != nil && m.GetShared() != result.announcedName && sameName != result.isShared
}

func (d *Detector) isConnected(m *catalogv1.Member) bool {
	return slices.ContainsFunc(d.Node.Roster().Members, func(p tree.Peer) bool { return p.Site == m.GetSite() })
}

// otherMembers returns the other members that have a registry. A member without a registry type has never run.
func (d *Detector) otherMembers() (members []*catalogv1.Member) {
	for _, m := range d.Node.Catalog().Members() {
		hasRegistry := m.GetRegistryType() != "" && m.GetRegistryType() != "none"
		if hasRegistry && m.GetSite() != d.Config.Site {
			members = append(members, m)
		}
	}
	return members
}

// membersWith returns the other members that match. It calls match with d.mu held.
func (d *Detector) membersWith(match func(*catalogv1.Member, probeResult) bool) []*catalogv1.Member {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.DeleteFunc(d.otherMembers(), func(m *catalogv1.Member) bool { return !match(m, d.results[m.GetSite()]) })
}

// recordResult replaces the finding about a member.
func (d *Detector) recordResult(site string, result probeResult) {
	d.mu.Lock()
	defer d.mu.Unlock()
	result.probedAt, result.announcedName = time.Now(), d.Node.Catalog().Member(site).GetShared()
	if result.member == nil {
		result.retryPause = min(2*d.results[site].retryPause+pollEvery, maxAskPause)
	}
	d.results[site] = result
	d.announce()
}

// updateName derives the name from the findings and from the names of the other members, and returns it.
func (d *Detector) updateName() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.Config.Registry.Shared != "" || !d.Node.HasCatalog() {
		return d.name
	}
	if name := chooseName(d.Config.Site, d.name, d.otherMembers(), d.results); name != d.name {
		d.name = name
		d.announce()
		d.Logger.Info("the members that share this registry have changed", "members", d.Desired.SharingMembers())
	}
	return d.name
}

// announce gives the name to the group, and the name and the findings to the other parts. The caller holds d.mu.
func (d *Detector) announce() {
	own := d.self()
	sharing := desired.Sharing{Name: desired.StorageName(d.Config, d.name), Probed: map[string]bool{}}
	for site, result := range d.results {
		bothConfigured := own.GetShared() != "" && result.member.GetShared() != ""
		if result.member != nil && !bothConfigured {
			sharing.Probed[site] = result.isShared && result.member.GetLayout() == own.GetLayout()
		}
	}
	d.Desired.SetSharing(sharing)
	d.Node.SetShared(sharing.Name)
}

// storeName writes the name if it has changed. After a failure, Run calls it again.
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
