// Package space keeps images from filling the disk on which the agent takes its orders.
//
// Each disk has a reserve. The rest is for the embedded registry and the spool. A delivery claims the bytes that it will
// add to the registry before it fetches the first one, so deliveries that run at once can't overbook the disk. The
// spool gets what nobody has claimed. It may always use a quarter of the reserve, so that a claimed image can pass
// through it in windows. If a claim does not fit, reclaim.go frees space. If that is too little, it revokes claims
// of a lower rank. Their deliveries stop, and claim again later.
//
// Nothing here is durable. A claim ends with its attempt, and each decision measures the disk again.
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
	// unlimited is the room on a disk that can't be measured. Sums with it do not overflow.
	unlimited = math.MaxInt64 / 4
	// maxAlwaysAdmitted is the size up to which the agent can always upload, since it needs its marker and its probes.
	maxAlwaysAdmitted = 4 << 10
)

// Holds are the holds in the registry that may give way to an image.
type Holds interface {
	// Expendable returns their tags, under the registry's names.
	Expendable() (map[catalog.Ref]bool, error)
	// ReleaseExpendable releases those that nothing needs any more, and with undo also the others.
	ReleaseExpendable(ctx context.Context, undo bool) error
}

// Reclaimer frees space in an embedded registry.
type Reclaimer interface {
	// Reclaim removes garbage and abandoned uploads now.
	Reclaim(ctx context.Context, o registry.ReclaimOptions) error
	// Reclaimable measures what could be removed, if the expendable tags were deleted.
	Reclaimable(ctx context.Context, o registry.ReclaimOptions, expendable func(repo, tag string) bool) (registry.Reclaimable, error)
}

// Disk accounts for the space of one site. It is safe for concurrent use once its fields are set.
type Disk struct {
	Config   *config.Config
	Env      *env.Env
	Logger   *slog.Logger
	Spool    *store.Spool // nil without an agent: then only Rescue and Check work
	Registry Reclaimer    // nil unless the registry is embedded
	Holds    Holds
	// Resumable reports whether a delivery will continue an upload.
	Resumable func(repo, id string) bool
	// LogError returns why the raft log can't be written, or nil.
	LogError func() error
	// EndPulls ends the pulls on demand, whose blobs can then leave the spool. It reports whether there were any. It may be nil.
	EndPulls func() bool
	// Short wakes Run when a claim has left little space.
	Short wait.Notifier

	mu      sync.Mutex
	blobs   map[string]*claimedBlob // by digest
	claims  map[*Claim]bool
	claimed atomic.Int64 // the unwritten bytes of blobs. The spool reads it under its own lock.

	reclaimLock wait.Lock // guards the rest
	reclaimable registry.Reclaimable
	nextCollect time.Time
}

// measure returns the free bytes beyond the reserve on the disk of a directory, which may be negative, and the reserve.
func (d *Disk) measure(dir string) (room, reserve int64) {
	free, total, ok := d.Env.DiskSpace(dir)
	if !ok || total == 0 {
		return unlimited, notice.MaxReserve
	}
	reserve = notice.Reserve(total)
	return min(free-reserve, unlimited), reserve
}

// registryOnDataDisk reports whether the embedded registry is on the disk of dataDir.
func (d *Disk) registryOnDataDisk() bool {
	return d.Config.Registry.Type == "embedded" && sameDevice(d.Config.DataDir, d.Config.Registry.Data)
}

// DataRoom returns how many more bytes the spool and temporary files may write to dataDir.
func (d *Disk) DataRoom() int64 {
	claimed := d.claimed.Load()
	room, _ := d.measure(d.Config.DataDir)
	if claimed > 0 && d.registryOnDataDisk() {
		room -= claimed
	}
	return room
}

// MinSpoolBytes returns how many bytes the spool may hold however full the disk is.
func (d *Disk) MinSpoolBytes() int64 {
	_, reserve := d.measure(d.Config.DataDir)
	return reserve / 4
}

// shortfall returns how many bytes are missing to add some to the registry, beside all that is claimed. It is not positive if they
// fit. If little would be left, it also wakes Run.
func (d *Disk) shortfall(bytes int64) int64 {
	claimed := d.claimed.Load()
	room, reserve := d.measure(d.Config.Registry.Data)
	left := room - claimed - bytes
	if d.Spool == nil {
		return -left
	}
	if used, _ := d.Spool.Usage(); left < used && d.registryOnDataDisk() {
		unwritten := d.Spool.Footprint().Unwritten
		room, _ = d.measure(d.Config.Registry.Data) // measured again: see Footprint.Unwritten
		left = room - claimed - bytes - unwritten
	}
	if left >= 0 && left < max(reserve, claimed+bytes) { // the spool would like as much again
		d.Short.Set()
	}
	return -left
}

// Check returns an error if some bytes do not fit into the registry as it is.
func (d *Disk) Check(bytes int64) error {
	if lack := d.shortfall(min(bytes, unlimited)); lack > 0 {
		return &causes.NoRoomError{Lacks: lack}
	}
	return nil
}

// Admit is the Admit of registry.EmbeddedConfig. A client gets what nobody has claimed. The agent's own uploads have
// their claims, so they are only stopped if other programs have taken that space since.
func (d *Disk) Admit(ctx context.Context, bytes int64, own bool) error {
	if !own {
		return d.makeRoom(ctx, &Claim{}, func() int64 { return d.shortfall(min(bytes, unlimited)) })
	}
	room, reserve := d.measure(d.Config.Registry.Data)
	allowed := room + reserve/2 // a claimed upload may finish in the first half of the reserve
	if bytes > max(maxAlwaysAdmitted, allowed) {
		return &causes.NoRoomError{Lacks: bytes - room}
	}
	return nil
}
