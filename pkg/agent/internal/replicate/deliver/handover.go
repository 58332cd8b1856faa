package deliver

import (
	"context"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
)

// In a handover, the embedded registry takes the file of a blob out of the spool, so the site writes and hashes each byte once.
// The delivery asks for that with a mount from registry.SpoolRepository. If the file can't move, the mount turns into
// an upload, as any other mount does.

// blobsToHandOver returns those of the missing blobs whose files will move into the registry. The others are uploaded.
func (d *delivery) blobsToHandOver(missing map[string]int64) map[string]bool {
	if !d.deliverer.Disk.MovesBlobs() {
		return nil
	}

	handovers := map[string]bool{}
	for digest := range missing {
		switch {
		case digests.IsSHA512(digest): // the registry needs the SHA-256 digest, and so must read the blob
		case d.continuesUpload(digest): // the registry has the start of the blob
		case d.deliverer.IsCachedOnDemand(digest): // the spool keeps its file
		default:
			handovers[digest] = true
		}
	}
	return handovers
}

// handOver waits until a blob is verified and on the disk, and then moves its file into the repository.
func (d *delivery) handOver(ctx context.Context, u *upload) error {
	if err := u.awaitAllBytes(ctx); err != nil {
		return err
	}

	blob, err := u.open(ctx)
	if err != nil {
		return err
	}
	if spooled, ok := blob.(source.Spooled); ok {
		if err := spooled.Sync(ctx); err != nil {
			return err
		}
	}

	_, err = d.deliverer.Registry.PushBlob(ctx, d.progress.repo, u.req.Digest, u, registry.SpoolRepository)
	return err
}
