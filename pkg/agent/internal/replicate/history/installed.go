package history

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// At its first start, the agent of headquarters lists the tags that the registry already has. These old tags
// are no pushes, and are not published. A repository that was not in the list counts as new, so all its tags
// are pushes.
//
// But a list of repositories can be incomplete without an error. Harbor leaves out the projects that the
// agent's account may not see, and lists only the public projects if the account does not exist. Old tags
// would then count as pushes.
//
// Harbor records when its content was created. So the agent stores the time of its own installation, and
// applies two rules:
//
//   - A repository that the lists lacked is new only if Harbor has created it after the installation. Otherwise it
//     was hidden, and its old tags are listed now.
//   - A tag that was pushed after the installation is a push, however late its repository is listed.
//
// The time of the installation is taken from Harbor's clock, since a new machine may not have the right time
// yet.

// installedKey is the store's key for the time of the installation, which is when the agent first reached its
// Harbor.
const installedKey = "installed"

// harborDates returns the client that asks Harbor for dates. It returns nil unless the registry is a Harbor of
// headquarters.
func (h *History) harborDates() *registry.Dates {
	if h.Registry == nil || !h.Config.Headquarters() {
		return nil
	}
	return registry.DatesOf(h.Registry.Client)
}

// installedAt returns when the agent first reached its Harbor. It returns zero if that is not known.
func (h *History) installedAt() time.Time {
	h.baseline.mu.Lock()
	defer h.baseline.mu.Unlock()
	return h.baseline.installedAt
}

// setInstalled stores the time of the installation. It does nothing if a time is already stored.
func (h *History) setInstalled(at time.Time) error {
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()

	if !b.installedAt.IsZero() {
		return nil
	}
	if err := h.Store.WriteValue(installedKey, at); err != nil {
		return err
	}
	b.installedAt = at
	return nil
}

// NoteInstalled stores the time of the installation when Harbor answers for the first time. Call it before each list of
// repositories.
func (h *History) NoteInstalled(ctx context.Context) error {
	dates := h.harborDates()
	if dates == nil || !h.installedAt().IsZero() {
		return nil
	}

	harborNow, err := dates.Now(ctx)
	if err != nil {
		// The list that follows will probably fail too, and report the reason. Otherwise, the time is
		// requested again before the next list.
		h.Logger.Debug("Harbor did not tell its time", "error", err)
		return nil
	}

	return h.setInstalled(refineHarborTime(harborNow, h.Env.Now()))
}

// refineHarborTime makes Harbor's time, which has only whole seconds, more exact. It returns the agent's time
// if that lies within Harbor's second, and otherwise the end of that second.
func refineHarborTime(harborNow, agentNow time.Time) time.Time {
	endOfSecond := harborNow.Add(time.Second)
	if agentNow.Before(harborNow) || agentNow.After(endOfSecond) {
		return endOfSecond
	}
	return agentNow
}

// loadInstalled reads the time of the installation from the store. Earlier versions of the agent did not store
// it. It is then set to the time of the first list of repositories or to firstSweptAt, whichever is earlier.
// firstSweptAt is when the first sweep ended, or zero.
func (h *History) loadInstalled(firstSweptAt time.Time) error {
	b := &h.baseline
	if err := h.Store.ReadValue(installedKey, &b.installedAt); err != nil {
		return err
	}
	if h.harborDates() == nil || b.reposListed == nil {
		return nil
	}

	at := earlierKnown(b.reposListed.At, firstSweptAt)
	if at.IsZero() || at.After(h.Env.Now()) {
		return nil
	}
	return h.setInstalled(at)
}

// earlierKnown returns the earlier of two times. A zero time is unknown, so the other one is returned.
func earlierKnown(a, b time.Time) time.Time {
	switch {
	case a.IsZero():
		return b
	case b.IsZero():
		return a
	case b.Before(a):
		return b
	}
	return a
}

// MarkIfOld checks whether a tag that looks like a new push is really an old tag of a repository that earlier
// lists lacked. If so, it stores the tag as old. stateChanged is then true, and the caller must read the state
// of the ref again. in is the input of the merge that was built from the stored state st.
func (h *History) MarkIfOld(
	ctx context.Context, ref catalog.Ref, st refs.Stored, in reconcile.Input,
) (stateChanged bool, _ error) {
	// The tag has no record (Theirs), no stored state, and no notification of a push.
	isUnexplained := in.Theirs == nil && !st.Known && in.PushedAt.IsZero()
	if !isUnexplained || reconcile.Merge(in).Action != reconcile.Publish {
		return false, nil
	}

	if err := h.listIfHidden(ctx, ref.Repository); err != nil {
		return false, err
	}

	// Another goroutine may have listed the repository since st was read.
	current, err := h.Refs.Stored(ref)
	return current.Known, err
}

// listIfHidden lists the old tags of a repository that counts as new, although Harbor had it before the
// installation. It does nothing for other repositories.
func (h *History) listIfHidden(ctx context.Context, repo string) error {
	dates := h.harborDates()
	if dates == nil || h.Config.Publish.Existing == "publish" || !h.isPresumedNew(repo) {
		return nil
	}

	if err := h.NoteInstalled(ctx); err != nil {
		return err
	}
	installedAt := h.installedAt()
	if installedAt.IsZero() {
		return nil
	}

	wasHidden, err := h.existedAt(ctx, dates, repo, installedAt)
	if err != nil {
		return err
	}
	if !wasHidden {
		h.confirmNew(repo)
		return nil
	}

	// A repository is no longer presumed new once its tags have been listed.
	isUnlisted := func() bool { return h.isPresumedNew(repo) }
	if err := h.listBaselineIf(ctx, ctx, repo, isUnlisted); err != nil {
		return err
	}
	if isUnlisted() {
		// Harbor has just served a tag, and now answers that the repository does not exist. ErrChanged asks for
		// another attempt.
		return causes.ErrChanged
	}
	return nil
}

// existedAt reports whether Harbor's dates show that a repository already existed at the given time.
func (h *History) existedAt(ctx context.Context, dates *registry.Dates, repo string, at time.Time) (bool, error) {
	createdAt, err := dates.Created(ctx, repo)
	if isRefused := err != nil && !isTemporary(ctx, err); isRefused {
		// A proxy may refuse everything while Harbor restarts. So a refusal counts only if it repeats while
		// Harbor works.
		if err := h.Registry.Ping(ctx); err != nil {
			return false, err
		}
		createdAt, err = dates.Created(ctx, repo)
	}

	switch {
	case err == nil:
		return !createdAt.After(at), nil
	case isTemporary(ctx, err):
		return false, err
	default:
		// The API for dates is blocked, for example by a proxy. Only the lists can decide then, and they lacked
		// the repository.
		return false, nil
	}
}

// pushedSinceInstalled returns the tags of a repository that were pushed after the installation according to
// Harbor, and the signature tags of their images. It returns nil for other registries.
func (h *History) pushedSinceInstalled(ctx context.Context, repo string) ([]string, error) {
	dates := h.harborDates()
	installedAt := h.installedAt()
	if dates == nil || installedAt.IsZero() {
		return nil, nil
	}
	if !h.LastLoss().At.IsZero() {
		return nil, nil // A restored backup also contains tags from after the installation, and they are not pushes.
	}

	pushed, err := dates.PushedAfter(ctx, repo, installedAt)
	if isTemporary(ctx, err) {
		return nil, err
	}
	if err != nil {
		h.Logger.Debug("Harbor does not list the artifacts, so all tags count as old", "repository", repo, "error", err)
	}

	var tags []string
	latest := h.Env.Now().Add(causes.MaxClockDifference)
	for _, p := range pushed {
		if p.At.After(latest) {
			continue // a date in the future proves nothing
		}
		tags = append(tags, p.Tag)
		tags = append(tags, catalog.SignatureTags(p.Digest)...)
	}
	return tags, nil
}

// isTemporary reports whether a request has failed, and may succeed later.
func isTemporary(ctx context.Context, err error) bool {
	if err == nil {
		return false
	}
	return local.IsTemporary(err) || ctx.Err() != nil
}
