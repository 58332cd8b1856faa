package keeper

import (
	"errors"
	"fmt"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/words"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// reportFailure reports that work on a key has failed so many times in a row, and is retried after wait.
func (k *Keeper) reportFailure(key work.Key, err error, failures int, wait time.Duration) {
	ref := catalog.Ref{Repository: key.Repository, Tag: key.Tag}
	err = k.withFreeSpace(err)
	k.NoteMissing(ref.Repository, err)
	trouble := k.Explain(ref, err)
	shown := any(trouble.GetSummary())
	if trouble.GetCause() == "agent-error" {
		shown = err // the advice is to report it with the log
	}
	if others, tell := k.warned.next(fmt.Sprint(trouble.GetCause(), shown, trouble.GetMend()), time.Now()); tell {
		k.Logger.Warn("work on a ref failed", "ref", ref.String(), "digest", key.Digest, "error", shown,
			"cause", trouble.GetCause(), "to_do", trouble.GetMend(), "attempts", failures, "retry_in", wait, "count", 1+others)
	}
	k.Logger.Debug("work on a ref failed: the error in full", "ref", ref.String(), "digest", key.Digest, "error", err,
		"attempts", failures, "retry_in", wait)
	k.Counts.Failed(trouble.GetCause())
	k.Events.Add("Warning", "Failed", ref.String(), trouble.GetSummary(), words.Error(err))
	if errors.Is(err, registry.ErrUnavailable) {
		k.RecheckRegistry.Set()
	}
	next := time.Now().Add(wait)
	k.Publisher.Unpublished.Failed(ref, words.Error(err), trouble, failures, next)
	k.Progress.Touch()
	var out *causes.LeftOutError
	if errors.As(err, &out) {
		k.MarkDone(ref, out.Revision) // only a referrer is missing: the image is as it should be
		return
	}
	k.Progress.Update(ref, func(p *treev1.PendingRef) {
		p.State, p.Reason, p.Attempts, p.Trouble = "failed", words.Error(err), uint32(failures), trouble
		p.Refused, p.NextAttempt = errors.As(err, new(*registry.Error)), timestamppb.New(next)
	}, false)
}

// withFreeSpace adds the free space to an error of the embedded registry. Of a full disk such a registry says
// no more than status 500.
func (k *Keeper) withFreeSpace(err error) error {
	var re *registry.Error
	if k.Embedded == nil || !errors.As(err, &re) || re.Status < 500 {
		return err
	}
	left, ok := local.FreeSpace(k.Env, k.Config.Registry.Data)
	if !ok {
		return err
	}
	if left >= local.MinFreeSpace {
		return fmt.Errorf("%w; the disk of the embedded registry has %s left", err, words.Bytes(left))
	}
	return &causes.DiskFullError{Err: err, Left: left}
}

const (
	// warnEvery is how often the log repeats why work fails.
	warnEvery = 10 * time.Minute
	// maxWarnings bounds the reasons that are remembered.
	maxWarnings = 1024
)

// warnings limits the warnings in the log to one for each reason, since often all refs fail for the same one, such as a
// missing login.
type warnings struct {
	mu   sync.Mutex
	last *lru.Cache[string, warning] // by reason
}

// warning is the last one for a reason, and the failures since.
type warning struct {
	at     time.Time
	others int
}

func newWarnings() *warnings {
	cache, _ := lru.New[string, warning](maxWarnings) // only a negative size is an error
	return &warnings{last: cache}
}

// next reports whether to log a failure, and how many others for the same reason were not logged before.
func (w *warnings) next(reason string, now time.Time) (others int, tell bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	last, ok := w.last.Get(reason)
	if ok && now.Sub(last.at) < warnEvery {
		last.others++
		w.last.Add(reason, last)
		return 0, false
	}
	w.last.Add(reason, warning{at: now})
	return last.others, true
}
