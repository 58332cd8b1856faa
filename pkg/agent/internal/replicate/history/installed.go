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

// A list can be incomplete without an error. Harbor leaves out the projects that the account may not see, and lists only
// the public ones for a missing account. But it dates its content, so the agent notes when it was installed:
//
//   - A repository that the lists lacked is new only if Harbor has created it after that time. Otherwise it was hidden,
//     and its old tags are listed now.
//   - A tag that Harbor dates after that time is a push, however late its repository is listed.
//
// The time is that of Harbor's clock, since a new machine may not have the right time yet.

// installedKey holds the time at which the agent first reached its Harbor.
const installedKey = "installed"

// harborDates returns nil unless the registry is a Harbor of headquarters.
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

// setInstalled stores the time of the installation, unless one is stored.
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
		// The list that follows fails too, and reports why. If it does not, the next one asks again.
		h.Logger.Debug("Harbor did not tell its time", "error", err)
		return nil
	}

	// Harbor states whole seconds. The agent's clock gives the rest if it agrees.
	at := h.Env.Now()
	if latest := harborNow.Add(time.Second); at.Before(harborNow) || at.After(latest) {
		at = latest
	}
	return h.setInstalled(at)
}

// loadInstalled reads the time of the installation. An earlier version has stored none, so the time of its baseline
// stands in for it. swept is when its first sweep ended, or zero.
func (h *History) loadInstalled(firstSweptAt time.Time) error {
	b := &h.baseline
	if err := h.Store.ReadValue(installedKey, &b.installedAt); err != nil {
		return err
	}
	if h.harborDates() == nil || b.reposListed == nil {
		return nil
	}

	at := b.reposListed.At
	sweptEarlier := !firstSweptAt.IsZero() && firstSweptAt.Before(at)
	if at.IsZero() || sweptEarlier {
		at = firstSweptAt
	}
	if at.IsZero() || at.After(h.Env.Now()) {
		return nil
	}
	return h.setInstalled(at)
}

// MarkIfOld reports whether a tag that looks like a new push is an old one that earlier lists lacked. If so, it has stored
// the tag as old, and the caller must read the state again. in is the input that was made with st.
func (h *History) MarkIfOld(ctx context.Context, ref catalog.Ref, st refs.Stored, in reconcile.Input) (bool, error) {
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

// listIfHidden lists the old tags of a repository that counts as new, but that Harbor had before the installation.
func (h *History) listIfHidden(ctx context.Context, repo string) error {
	dates := h.harborDates()
	if dates == nil || h.Config.Publish.Existing == "publish" || !h.isPresumedNew(repo) {
		return nil
	}
	if err := h.NoteInstalled(ctx); err != nil {
		return err
	}
	installed := h.installedAt()
	if installed.IsZero() {
		return nil
	}

	created, err := dates.Created(ctx, repo)
	if err != nil && !isTemporary(ctx, err) {
		// A proxy may refuse everything while Harbor restarts. So a refusal counts only if it repeats while Harbor works.
		if err := h.Registry.Ping(ctx); err != nil {
			return err
		}
		created, err = dates.Created(ctx, repo)
	}
	if isTemporary(ctx, err) {
		return err
	}
	isAPIClosed := err != nil // such as by a proxy, so only the lists can tell
	if isAPIClosed || created.After(installed) {
		h.confirmNew(repo)
		return nil
	}

	isUnlisted := func() bool { return h.isPresumedNew(repo) }
	if err := h.listBaselineIf(ctx, ctx, repo, isUnlisted); err != nil {
		return err
	}
	if isUnlisted() {
		return causes.ErrChanged // Harbor has just shown a tag, and now denies the repository
	}
	return nil
}

// pushedSinceInstalled returns the tags of a repository that Harbor dates after the installation, with those of their
// signatures. It returns none for other registries.
func (h *History) pushedSinceInstalled(ctx context.Context, repo string) ([]string, error) {
	dates := h.harborDates()
	installed := h.installedAt()
	if dates == nil || installed.IsZero() {
		return nil, nil
	}
	if !h.LastLoss().At.IsZero() {
		return nil, nil // a restored backup has such tags, too
	}

	pushed, err := dates.PushedAfter(ctx, repo, installed)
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
	return err != nil && (local.IsTemporary(err) || ctx.Err() != nil)
}
