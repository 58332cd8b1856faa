package space

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
)

// This file frees disk space: for a claim that does not fit (makeRoom), in the background (Run), and for an
// agent that can't write its databases (FreeForAgent).
//
// The "reserve" is the part of a disk that is kept free for the agent, and the "room" is the free space beyond
// it. A "shortfall" is the number of bytes by which a claim does not fit. A "pull on demand" fetches an image
// that the group does not keep into the spool, because a client has asked for it. A "plan" (reclaimPlan) says
// how far to shrink the spool, and which untagged images to remove.

const (
	// shortGrace replaces the setting registry.gc.grace while space is short. It is long enough to cover the
	// pause between two requests of a pull.
	shortGrace = 10 * time.Second
	// checkEvery is how often Run checks that the raft log can be written.
	checkEvery = 10 * time.Second
	// tidyEvery is how often Run checks the free space if nothing wakes it.
	tidyEvery = 5 * time.Minute
	// collectPauseFactor limits the time spent on garbage collection. The pause after a collection is this
	// many times as long as the collection took, and at least a second.
	collectPauseFactor = 10
)

// makeRoom frees space for a claim until try succeeds. try returns the number of missing bytes, which is zero
// or negative on success.
func (d *Disk) makeRoom(ctx context.Context, c *Claim, try func() (shortfall int64)) error {
	if try() <= 0 {
		return nil
	}

	mayRetry, err := d.reclaimFor(ctx, c, try, false /* isSecondRound */)
	if err == nil || !mayRetry {
		return err
	}

	// Garbage that is still in its grace period has survived the first round. Try again after that period.
	if err := wait.For(ctx, shortGrace+time.Second); err != nil {
		return err
	}
	_, err = d.reclaimFor(ctx, c, try, true /* isSecondRound */)
	return err
}

// reclaimFor is one round of makeRoom. It takes the cheapest steps first: it collects garbage, ends pulls on
// demand, revokes claims of a lower rank, and only then shrinks the spool and removes images.
//
// If the claim does not fit, the error is a *causes.NoRoomError. Its field InTransit means that blobs in
// transit take the space, so that a later attempt may succeed. With an error, mayRetry reports whether a
// second round may succeed.
func (d *Disk) reclaimFor(
	ctx context.Context, claim *Claim, try func() int64, isSecondRound bool,
) (mayRetry bool, err error) {
	if err := d.reclaimLock.Lock(ctx); err != nil {
		return false, err
	}
	defer d.reclaimLock.Unlock()

	justCollected := d.collectIfDue(ctx)
	shortfall := try()
	if shortfall <= 0 {
		return false, nil
	}

	usage := d.usageFor(claim)
	if isSecondRound && justCollected {
		// Garbage that has survived the grace period is in use, and can't be freed.
		usage.reclaimable.Garbage = 0
	}

	// The caller tries again when the blobs of the ended pulls can leave the spool.
	if d.shouldEndPulls(usage, shortfall) && d.endPulls() {
		return false, &causes.NoRoomError{MissingBytes: shortfall, InTransit: true}
	}

	// If no plan is enough, take the space of claims with a lower rank.
	if _, unreclaimable := usage.planFor(shortfall); unreclaimable > 0 {
		if hasRevoked := d.preempt(claim, unreclaimable, usage.busySpool+usage.revocable); hasRevoked {
			shortfall = try()
		}
		if shortfall <= 0 {
			return false, nil
		}
	}

	plan, err := d.choosePlan(claim, usage, shortfall)
	if err != nil {
		return false, err
	}
	d.carryOut(ctx, plan, usage)

	if remaining := try(); remaining > 0 {
		return true, &causes.NoRoomError{MissingBytes: remaining}
	}
	return false, nil
}

// diskUsage describes the space that one round of makeRoom could free.
type diskUsage struct {
	// idleSpool and busySpool are the results of spoolUsage.
	idleSpool, busySpool int64
	// unfinished has the exempt blobs of the spool that may be removed. revocable is the size of those that may be
	// removed once their claims are revoked.
	unfinished []exemptBlob
	revocable  int64
	// reclaimable is what the registry could remove.
	reclaimable registry.Reclaimable
}

// usageFor returns the space that could be freed for a claim. The caller must hold d.reclaimLock.
func (d *Disk) usageFor(claim *Claim) diskUsage {
	usage := diskUsage{reclaimable: d.reclaimable}
	usage.idleSpool, usage.busySpool = d.spoolUsage()
	usage.unfinished, usage.revocable = d.unfinishedFor(claim)
	return usage
}

// planFor returns the smallest plan that frees shortfall bytes. unreclaimable is the part of the shortfall that
// no plan can free.
func (u diskUsage) planFor(shortfall int64) (_ reclaimPlan, unreclaimable int64) {
	removableSpool := u.idleSpool
	for _, b := range u.unfinished {
		removableSpool += b.Received
	}
	return planReclaim(shortfall, removableSpool, u.reclaimable)
}

// bytesInTransit returns the space that blobs take in the spool, or have claimed, while they are on their way.
func (d *Disk) bytesInTransit(usage diskUsage) int64 {
	return usage.busySpool + usage.revocable + d.claimed.Load()
}

// shouldEndPulls reports whether the pulls on demand must give way. They do before any image is removed, or any
// claim is revoked. They go on if the claim would not fit even without all blobs in transit.
func (d *Disk) shouldEndPulls(usage diskUsage, shortfall int64) bool {
	plan, unreclaimable := usage.planFor(shortfall)
	if unreclaimable > 0 {
		return unreclaimable <= d.bytesInTransit(usage)
	}
	return plan.removesImages()
}

// choosePlan returns the plan that frees shortfall bytes for a claim. It returns a *causes.NoRoomError if there is
// no such plan, or if the claim should rather wait.
func (d *Disk) choosePlan(claim *Claim, usage diskUsage, shortfall int64) (reclaimPlan, error) {
	plan, unreclaimable := usage.planFor(shortfall)

	// Report the disk as too small only if the claim would not fit even without all blobs in transit.
	// Otherwise report InTransit: an arriving image may replace another image, and so free the space.
	if unreclaimable > d.bytesInTransit(usage) {
		return reclaimPlan{}, &causes.NoRoomError{MissingBytes: unreclaimable - usage.busySpool}
	}
	if unreclaimable > 0 {
		return reclaimPlan{}, &causes.NoRoomError{MissingBytes: unreclaimable, InTransit: true}
	}

	// The blobs of the deliveries ahead of this claim will leave the spool. Wait for that if it saves an image
	// from being removed.
	leavingSpool := min(usage.busySpool, d.bytesAhead(claim))
	planAfterWaiting, _ := usage.planFor(shortfall - leavingSpool)
	if plan.removesMoreImagesThan(planAfterWaiting) {
		return reclaimPlan{}, &causes.NoRoomError{MissingBytes: shortfall, InTransit: true}
	}
	return plan, nil
}

// carryOut shrinks the spool and removes images, as a plan says. The caller must hold d.reclaimLock.
func (d *Disk) carryOut(ctx context.Context, plan reclaimPlan, usage diskUsage) {
	d.Spool.Shrink(plan.spoolBytes)

	rest := plan.spoolBytes - usage.idleSpool
	isEnough := d.removeUnfinished(usage.unfinished, rest)
	if !isEnough {
		return // another site still gets such a blob, so the images would go in vain
	}

	if plan.removesImages() {
		d.Logger.Info("untagged images are removed early to make room")
		d.collect(ctx, plan)
	}
}

// spoolUsage returns the bytes that the spool takes on the registry's disk. Idle bytes can be evicted now, and
// busy bytes are being read or written. Both are 0 if the spool is on another disk.
func (d *Disk) spoolUsage() (idle, busy int64) {
	if !d.isRegistryOnDataDisk() {
		return 0, 0
	}
	used, _ := d.Spool.Usage()
	idle = d.Spool.Footprint().Idle
	return idle, max(used-idle, 0)
}

// collectIfDue collects garbage, unless the last collection was too recent. It reports whether it has
// collected. The caller must hold d.reclaimLock.
func (d *Disk) collectIfDue(ctx context.Context) (collected bool) {
	due := !time.Now().Before(d.nextCollect)
	if due {
		d.collect(ctx, reclaimPlan{}) // an empty plan removes only garbage
	}
	return due
}

// collect removes the garbage and the images of a plan from the registry, and then measures what else could be
// removed. The caller must hold d.reclaimLock.
func (d *Disk) collect(ctx context.Context, plan reclaimPlan) {
	began := time.Now()
	options := d.reclaimOptions()
	options.PreviousUntil = plan.previousUntil

	holdsErr := d.Holds.ReleaseExpendable(ctx, plan.releaseUndoHolds)
	reclaimErr := d.Registry.Reclaim(ctx, options)
	var surveyErr error
	d.reclaimable, surveyErr = d.measureReclaimable(ctx)
	if err := errors.Join(holdsErr, reclaimErr, surveyErr); err != nil {
		d.Logger.Debug("not all space was reclaimed", "error", err)
	}

	d.nextCollect = time.Now().Add(max(time.Second, collectPauseFactor*time.Since(began)))
}

// reclaimOptions returns the options for a garbage collection while space is short.
func (d *Disk) reclaimOptions() registry.ReclaimOptions {
	options := registry.ReclaimOptions{Grace: shortGrace, Uploading: d.isUploading}
	if d.Config.Registry.Shared != "" {
		// This agent can't see the pushes and deliveries of the other registries that share the storage.
		options.Grace = config.MinSharedGrace
	}
	return options
}

// measureReclaimable returns how many bytes the registry could free. That includes the images that are
// protected only by expendable holds, which may be released to make room.
func (d *Disk) measureReclaimable(ctx context.Context) (registry.Reclaimable, error) {
	holds, err := d.Holds.Expendable()
	if err != nil {
		return registry.Reclaimable{}, err
	}
	return d.Registry.Reclaimable(ctx, d.reclaimOptions(), func(repo, tag string) bool {
		return holds[catalog.Ref{Repository: repo, Tag: tag}]
	})
}

// WouldLack returns how many of the given bytes would not fit into the registry, even after space has been
// reclaimed. It ignores claims, because they may be for the same bytes.
func (d *Disk) WouldLack(ctx context.Context, bytes int64) int64 {
	room, _ := d.measure(d.Config.Registry.Data)
	if bytes == 0 || bytes <= room {
		return 0
	}

	reclaimable, _ := d.measureReclaimable(ctx) // space that can't be measured does not count
	idle, busy := d.spoolUsage()
	spoolBytes := idle + busy
	for _, b := range d.exemptBlobs() {
		spoolBytes += b.Received
	}
	_, missing := planReclaim(bytes-room, spoolBytes, reclaimable)
	return missing
}

// Run frees space in the background until ctx ends. It acts before an image needs the space, and when the
// agent can't write its raft log.
func (d *Disk) Run(ctx context.Context) {
	lastTidy := time.Now()
	for {
		isShort, alive := d.LowSpace.Wait(ctx, 0 /* minWait */, checkEvery)
		if !alive {
			return
		}

		if d.LogError() != nil {
			d.FreeForAgent(ctx)
		}
		if isShort || time.Since(lastTidy) >= tidyEvery {
			d.tidy(ctx, isShort)
			lastTidy = time.Now()
		}
	}
}

// tidy collects garbage if little space is left. It also shrinks the spool if that has grown into the reserve.
func (d *Disk) tidy(ctx context.Context, isShort bool) {
	// Shrink(0) evicts only as much as the spool needs to fit on its disk.
	defer d.Spool.Shrink(0)
	if d.Registry == nil {
		return
	}
	if err := d.reclaimLock.Lock(ctx); err != nil {
		return
	}
	defer d.reclaimLock.Unlock()

	d.removeAbandoned()
	room, reserve := d.measure(d.Config.Registry.Data)
	if isShort || room < reserve {
		d.collectIfDue(ctx)
	}
}

// FreeForAgent frees space on a full disk for an agent that can't write its databases. It works without the
// catalog, because the agent can't read the catalog without writing. It stops as soon as the agent has enough
// space to accept commands, and never removes a tagged image.
func (d *Disk) FreeForAgent(ctx context.Context) {
	// First shrink the spool. It is nil while the agent is not running.
	if d.Spool == nil {
		store.ShrinkClosed(filepath.Join(d.Config.DataDir, "store"), d.agentHasEnough)
	} else {
		d.Spool.Shrink(d.agentShortfall())
		d.removeUnfinished(d.exemptBlobs(), d.agentShortfall())
	}
	if d.agentHasEnough() || d.Registry == nil || !d.isRegistryOnDataDisk() {
		return
	}

	// Next remove unfinished uploads, even those that a delivery would continue. Without a catalog, Reclaim
	// removes nothing else.
	options := d.reclaimOptions()
	options.Uploading = nil
	_ = d.Registry.Reclaim(ctx, options) // agentHasEnough below measures the result

	// Finally remove untagged content, except at headquarters, where it may be the only copy.
	if d.agentHasEnough() || d.Config.Headquarters() {
		return
	}
	if err := d.removeUntaggedForAgent(ctx, options); err != nil {
		d.Logger.Debug("not all space was reclaimed", "error", err)
	}
}

// agentShortfall returns how many bytes the agent lacks to write its databases and accept commands. For that it
// needs a sixteenth of the reserve.
func (d *Disk) agentShortfall() int64 {
	room, reserve := d.measure(d.Config.DataDir)
	free := room + reserve
	return reserve/16 - free
}

func (d *Disk) agentHasEnough() bool { return d.agentShortfall() <= 0 }

// removeUntaggedForAgent removes as much untagged content from the registry as the agent needs. It removes
// nothing if all of that content would not be enough.
func (d *Disk) removeUntaggedForAgent(ctx context.Context, options registry.ReclaimOptions) error {
	// IgnoreKeep makes the registry collect garbage without asking the agent which images are still needed.
	options.IgnoreKeep = true
	noTagIsExpendable := func(_, _ string) bool { return false }
	reclaimable, err := d.Registry.Reclaimable(ctx, options, noTagIsExpendable)
	if err != nil {
		return err
	}

	plan, unreclaimable := planReclaim(d.agentShortfall(), 0 /* idleSpool */, reclaimable)
	if unreclaimable > 0 {
		return nil
	}
	options.PreviousUntil = plan.previousUntil
	return d.Registry.Reclaim(ctx, options)
}

// endPulls ends the pulls on demand if their blobs take space on the registry's disk. It reports whether it has ended
// any.
func (d *Disk) endPulls() (hadPulls bool) {
	if d.EndPulls == nil || !d.isRegistryOnDataDisk() {
		return false
	}
	return d.EndPulls()
}
