package upgrader

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// stage fetches the program of a verified build, and makes it the candidate. It returns nil after a success.
func (u *Upgrader) stage(ctx context.Context, o order, build *upgrade.Installed) *treev1.Upgrade {
	// The program passes through the spool, so it is on the disk twice for a moment.
	const mebibyte = 1 << 20
	if needed := 2 * build.Program.Size; u.Room() < needed {
		err := fmt.Errorf("%s lacks room for %d MiB", u.Config.DataDir, needed/mebibyte+1)
		return reportOf(treev1.Upgrade_STATE_REFUSED, build, cannotStore(err))
	}

	// The last error stays in the report while the next attempt runs.
	if last := u.Report(); last.GetState() != treev1.Upgrade_STATE_FETCHING || last.GetDigest() != build.Digest {
		u.setReport(reportOf(treev1.Upgrade_STATE_FETCHING, build, nil /* reason */))
	}

	err := u.whileWanted(ctx, o, func(ctx context.Context) error { return u.fetch(ctx, o, build) })
	if err == nil {
		err = u.Dir.Update(func(s *upgrade.State) { s.Candidate = &upgrade.Candidate{Installed: *build, Phase: upgrade.Staged} })
	}

	switch {
	case err == nil:
		return nil
	case files.IsDiskError(err), errors.Is(err, store.ErrNoSpace), transfer.SpoolTooSmall(err):
		u.prune()
		return reportOf(treev1.Upgrade_STATE_REFUSED, build, cannotStore(err))
	}
	return reportOf(treev1.Upgrade_STATE_FETCHING, build, cannotFetch(err))
}

// whileWanted calls fetch, and cancels it if headquarters names other builds than in o.
func (u *Upgrader) whileWanted(ctx context.Context, o order, fetch func(context.Context) error) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	watching.Go(func() {
		changed, stop := u.Node.Watch()
		defer stop()
		for {
			now := u.currentOrder()
			hasOtherBuilds := now.upcoming != o.upcoming || now.final != o.final
			if now.isKnown && hasOtherBuilds {
				cancel()
			}
			select {
			case <-ctx.Done():
				return
			case <-changed:
			}
		}
	})
	return fetch(ctx)
}

// fetch stores the program of a build. It reads it from the registry at headquarters, or else from other sites.
func (u *Upgrader) fetch(ctx context.Context, o order, build *upgrade.Installed) (err error) {
	program := build.Program
	if content, err := u.Content.OpenBlob(ctx, upgraderef.Repository, program.Digest, 0 /* off */, program.Size); err == nil {
		err = u.Dir.Store(program, content)
		_ = content.Close()
		if err == nil || files.IsDiskError(err) {
			return err
		}
	}

	request := o.request(build.Digest, program.Digest)
	request.Size = program.Size
	noPermitNeeded := func() error { return nil }
	blob, err := u.Content.Sites.Open(ctx, request, noPermitNeeded)
	if err != nil {
		return err
	}
	defer func() { blob.Close(ctx, err) }()

	if err := blob.(source.Spooled).Sync(ctx); err != nil {
		return err
	}
	err = u.Dir.Store(program, io.NewSectionReader(blob, 0, program.Size))
	if errors.Is(err, upgrade.ErrChangedFile) {
		// Verify drops the damaged copy, so that the next attempt fetches the program again.
		_ = u.Content.Local.Store.Spool().Verify(ctx, program.Digest)
	}
	return err
}
