// Package space keeps images from filling the disk that the agent needs for its own databases.
//
// Each disk has a reserve. The rest is for the embedded registry and for the spool, the disk cache for blobs
// in transit. Before a delivery fetches its first byte, it claims the space that it will need in the registry,
// so concurrent deliveries can't overbook the disk. The spool gets the space that nobody has claimed. It may
// always use a quarter of the reserve, so that a claimed image can pass through it in parts. A blob whose file moves
// from the spool into the registry needs only the space of its claim: see move.go.
//
// If a claim does not fit, the code in reclaim.go frees space. If that is not enough, it revokes claims of a
// lower rank. Their deliveries stop, and claim again later.
//
// The package stores nothing. A claim ends with its delivery attempt, and each decision measures the disk
// again.
package space

import (
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
)

const (
	// unlimited is the room that is assumed for a disk that can't be measured. It is small enough that sums
	// with it don't overflow.
	unlimited = math.MaxInt64 / 4
	// maxAlwaysAdmitted is the size up to which the agent's own uploads are admitted even on a full disk. The
	// agent must be able to upload its marker, and the small blobs with which it detects a shared registry.
	maxAlwaysAdmitted = 4 << 10
)

// Holds gives access to the expendable holds. A hold is a tag that protects an image from garbage collection.
// It is expendable if it may be released to make room for another image.
type Holds interface {
	// Expendable returns the tags of the expendable holds, with the repository names that the registry uses.
	Expendable() (map[catalog.Ref]bool, error)
	// ReleaseExpendable releases the holds that nothing needs any more. If undo is true, it also releases the
	// holds that only serve to undo a deletion.
	ReleaseExpendable(ctx context.Context, undo bool) error
}

// Reclaimer frees space in an embedded registry.
type Reclaimer interface {
	// Reclaim removes garbage and abandoned uploads now.
	Reclaim(ctx context.Context, o registry.ReclaimOptions) error
	// Reclaimable measures what could be removed, if the expendable tags were deleted.
	Reclaimable(
		ctx context.Context, o registry.ReclaimOptions, expendable func(repo, tag string) bool,
	) (registry.Reclaimable, error)
}

// Disk manages the disk space of one site. It is safe for concurrent use once its exported fields are set.
type Disk struct {
	Config *config.Config
	Env    *env.Env
	Logger *slog.Logger
	// Started is when the agent has started.
	Started time.Time

	// Spool is nil while the agent is not running. Only FreeForAgent and Check may be called then.
	Spool *store.Spool
	// Registry is nil unless the site's registry is the embedded registry.
	Registry Reclaimer
	Holds    Holds

	// Resumable reports whether a delivery will continue the upload with the given ID.
	Resumable func(repo, id string) bool
	// Lacks reports whether the site still has to fetch a blob for a repository of the registry.
	Lacks func(repo, digest string) bool
	// LogError returns the error that prevents writes to the raft log, or nil.
	LogError func() error
	// EndPulls ends the pulls on demand, so that their blobs can leave the spool. It reports whether there were any.
	// The field may be nil.
	EndPulls func() bool
	// LowSpace wakes Run when a claim has left little space.
	LowSpace wait.Notifier

	mu     sync.Mutex              // guards blobs, claims and lastClaims
	blobs  map[string]*claimedBlob // by digest
	claims map[*Claim]bool
	// lastClaims has the last claim of each blob that is to move into the registry, by digest: see unfinished.go.
	lastClaims map[string]lastClaim
	// claimed is the sum of the unwritten bytes of all claimed blobs. It is atomic because the spool reads it while
	// it holds its own lock.
	claimed atomic.Int64
	// moveRefused is set once the file system has refused to move a file into the registry.
	moveRefused atomic.Bool

	reclaimLock wait.Lock // guards the fields below
	// reclaimable is the space that could still be freed after the last collection.
	reclaimable registry.Reclaimable
	// nextCollect is the earliest time of the next collection.
	nextCollect time.Time
}

// measure returns the room and the reserve of the disk that contains dir. The room is the free space minus the
// reserve, so it is negative while a part of the reserve is in use.
func (d *Disk) measure(dir string) (room, reserve int64) {
	free, total, ok := d.Env.DiskSpace(dir)
	if !ok || total == 0 {
		return unlimited, notice.MaxReserve
	}
	reserve = notice.Reserve(total)
	return min(free-reserve, unlimited), reserve
}

// isRegistryOnDataDisk reports whether the registry is embedded, and is on the same disk as the agent's data
// directory, which contains the spool.
func (d *Disk) isRegistryOnDataDisk() bool {
	return d.Config.Registry.Type == "embedded" && sameDevice(d.Config.DataDir, d.Config.Registry.Data)
}

// DataRoom returns how many more bytes the spool and temporary files may write to the agent's data directory.
func (d *Disk) DataRoom() int64 {
	claimed := d.claimed.Load()
	room, _ := d.measure(d.Config.DataDir)
	if claimed > 0 && d.isRegistryOnDataDisk() {
		room -= claimed
	}
	return room
}

// MinSpoolBytes returns how many bytes the spool may hold, however full the disk is.
func (d *Disk) MinSpoolBytes() int64 {
	_, reserve := d.measure(d.Config.DataDir)
	return reserve / 4
}

// shortfall returns how much space is missing to add the given bytes to the registry, on top of all claims.
// The result is zero or negative if the bytes fit. If little space would be left, shortfall also wakes Run.
func (d *Disk) shortfall(bytes int64) int64 {
	claimed := d.claimed.Load()
	room, reserve := d.measure(d.Config.Registry.Data)
	spare := room - claimed - bytes
	if d.Spool == nil {
		return -spare
	}

	// The spool may have reserved bytes on the same disk that it has not written yet. They are a part of its
	// usage, so they can only matter if less than that is spare.
	spoolUsed, _ := d.Spool.Usage()
	if spare < spoolUsed && d.isRegistryOnDataDisk() {
		unwritten := d.Spool.Footprint().Unwritten
		// Measure the disk again, after Unwritten is read. Otherwise bytes that are written in between would
		// count neither as used nor as unwritten.
		room, _ = d.measure(d.Config.Registry.Data)
		spare = room - claimed - bytes - unwritten
	}

	// Wake Run if little space is left. Claimed blobs that are copied from the spool can take the same amount of
	// space again there.
	if spare >= 0 && spare < max(reserve, claimed+bytes) {
		d.LowSpace.Set()
	}
	return -spare
}

// Check returns a *causes.NoRoomError if the given bytes don't fit into the registry now. It frees no space.
func (d *Disk) Check(bytes int64) error {
	if lack := d.shortfall(min(bytes, unlimited)); lack > 0 {
		return &causes.NoRoomError{MissingBytes: lack}
	}
	return nil
}

// Admit returns an error if the embedded registry must not write more bytes of an upload. It is the callback
// registry.EmbeddedConfig.Admit.
//
// A client's upload may use the space that nobody has claimed. The agent's own uploads, for which own is true,
// already have claims. They are stopped only if other programs have taken that space in the meantime.
func (d *Disk) Admit(ctx context.Context, bytes int64, own bool) error {
	if !own {
		// An empty claim has no rank, so it revokes no other claim. It reserves nothing either.
		return d.makeRoom(ctx, &Claim{}, func() int64 { return d.shortfall(min(bytes, unlimited)) })
	}
	return d.admitClaimed(bytes)
}

// admitClaimed returns an error if other programs have taken the space for the next bytes of a claimed blob.
func (d *Disk) admitClaimed(bytes int64) error {
	room, reserve := d.measure(d.Config.Registry.Data)
	allowed := room + reserve/2 // a claimed upload may finish in the first half of the reserve
	if bytes > max(maxAlwaysAdmitted, allowed) {
		return &causes.NoRoomError{MissingBytes: bytes - room}
	}
	return nil
}
