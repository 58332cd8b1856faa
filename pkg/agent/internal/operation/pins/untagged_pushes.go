package pins

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// This file implements the configuration key publish.digests, which pins images that are pushed without a tag.
// Not every such push is an image of its own: clients push the manifests of an index in the same way, and some
// add the tag later. So all pushes to a matching repository are kept in a list in the store. They are
// processed together when the repository has become quiet.
//
// RecordPush and searchMissed add pushes to the list. The loop in PinPushes calls processRepository for each
// quiet repository, which decides which pushes get a pin.

const (
	// quietTime is how long a repository must have had no push before its pushes are processed.
	quietTime = 2 * time.Minute
	// maxQuietWait is the longest time that a push waits for its repository to become quiet.
	maxQuietWait = 30 * time.Minute
	// gracePeriod is how long a failed pin is retried. It is also how long an index may arrive after one of its
	// manifests, and still end that manifest's pin.
	gracePeriod = 24 * time.Hour
	// searchOverlap is how far each search for missed pushes reaches back before the previous search. It
	// allows for an inaccurate clock in the registry.
	searchOverlap = time.Hour

	// sweepsPerSearch is the time between two searches for missed pushes, in sweep intervals.
	sweepsPerSearch = 3

	// pushKeyPrefix begins the store's key for each push. The repository, "@" and the digest follow. The value
	// is the time of the push.
	pushKeyPrefix = "pushed/"
	// taggedSuffix ends the key of a push that had a tag.
	taggedSuffix = "+"
	// searchKey is the store's key for the searchState.
	searchKey = "untagged pushes"

	// automaticActor is the actor of automatic pins in the catalog.
	automaticActor = "publish.digests"
)

// searchState is the stored state of searchMissed, which looks for pushes after From in the repositories that
// match Patterns.
type searchState struct {
	Patterns []string
	From     time.Time
}

// pinsPushes reports whether pushes without a tag are pinned automatically in a repository.
func (p *Pinner) pinsPushes(repo string) bool {
	return catalog.MatchPatterns(p.Config.Publish.Digests, nil /* exclude */, repo) &&
		p.Desired.Publishes(catalog.Ref{Repository: repo})
}

// RecordPush adds a push that the registry has reported to the list. It ignores other events, and repositories
// that publish.digests does not match.
func (p *Pinner) RecordPush(ev registry.Event) {
	if ev.Action != registry.ActionPush || ev.Digest == "" || !p.pinsPushes(ev.Repository) {
		return
	}

	key := pushKeyPrefix + ev.Repository + "@" + ev.Digest
	if ev.Tag != "" {
		key += taggedSuffix
	}
	if err := p.Store.WriteValue(key, p.Env.Now()); err != nil {
		p.Logger.Warn("storing a push by digest failed", "repository", ev.Repository, "digest", ev.Digest, "error", err)
	}
	p.Pushed.Set()
}

// PinPushes pins images that are pushed without a tag, until ctx ends. If publish.digests is empty, it returns
// as soon as the list is empty.
func (p *Pinner) PinPushes(ctx context.Context) {
	var lastSearch time.Time
	searchInterval := sweepsPerSearch * time.Duration(p.Config.Sweep.Interval)

	for alive := true; alive; {
		var err error
		if time.Since(lastSearch) >= searchInterval {
			lastSearch = time.Now()
			err = p.searchMissed(ctx)
		}

		waiting, processErr := p.processPushes(ctx)
		if err = errors.Join(err, processErr); err != nil && ctx.Err() == nil {
			p.Logger.Warn("pushes by digest can't be published now", "error", err)
		}

		// While pushes wait, check four times per quietTime whether their repositories have become quiet. If
		// no push waits and publish.digests is empty, no new push can be listed, so return.
		timeout := searchInterval - time.Since(lastSearch)
		if waiting {
			timeout = min(timeout, quietTime/4)
		} else if len(p.Config.Publish.Digests) == 0 {
			return
		}
		_, alive = p.Pushed.Wait(ctx, time.Second /* minWait */, timeout)
	}
}

// searchMissed finds the pushes whose notification was lost, and adds them to the list. That works only with
// Harbor, since no other registry can list images without a tag.
func (p *Pinner) searchMissed(ctx context.Context) error {
	var state searchState
	if err := p.Store.ReadValue(searchKey, &state); err != nil {
		return err
	}

	now := p.Env.Now()
	if !slices.Equal(state.Patterns, p.Config.Publish.Digests) {
		// The patterns have changed. Images that were pushed before now are not pinned.
		return p.Store.WriteValue(searchKey, searchState{Patterns: p.Config.Publish.Digests, From: now})
	}
	isHarbor := p.Config.Registry.Type == registry.TypeHarbor
	if len(state.Patterns) == 0 || !isHarbor || p.Node.Catalog().Settings() == nil {
		return nil
	}

	var errs []error
	for name, err := range p.Registry.Repositories(ctx) {
		if err != nil {
			return err
		}
		repo, known := p.CatalogName(name)
		if !known || !p.pinsPushes(repo) {
			continue
		}

		untagged, err := p.Registry.Untagged(ctx, repo)
		if !errors.Is(err, registry.ErrProxyCache) { // nobody can push to a proxy cache, so nothing is missed
			errs = append(errs, err)
		}
		for digest, pushedAt := range untagged {
			_, isOrWasPinned := p.Node.Catalog().Get(catalog.PinRef(repo, digest))
			if isOrWasPinned || !pushedAt.After(state.From) {
				continue
			}
			// The registry's clock may be ahead, and a push must not be listed with a time in the future.
			if pushedAt.After(now) {
				pushedAt = now
			}
			errs = append(errs, p.Store.WriteValue(pushKeyPrefix+repo+"@"+digest, pushedAt))
		}
	}

	if err := errors.Join(errs...); err != nil {
		return err
	}
	if now.Sub(state.From) < searchOverlap {
		return nil // From must not move back
	}
	return p.Store.WriteValue(searchKey, searchState{Patterns: state.Patterns, From: now.Add(-searchOverlap)})
}

// processPushes processes the listed pushes to the repositories that are quiet. It reports whether the list
// may still have pushes that wait.
func (p *Pinner) processPushes(ctx context.Context) (waiting bool, err error) {
	// If this fails, the error is returned at the end, together with those of the repositories.
	stored, err := p.Store.Values(pushKeyPrefix)
	// Group the pushes by repository. The store returns the keys without their prefix.
	repos := map[string]map[string]time.Time{}
	for key, value := range stored {
		var at time.Time
		_ = json.Unmarshal(value, &at) // a push without a valid time counts as old
		repo, push, _ := strings.Cut(key, "@")
		if repos[repo] == nil {
			repos[repo] = map[string]time.Time{}
		}
		repos[repo][push] = at
	}

	for repo, pushes := range repos {
		times := slices.SortedFunc(maps.Values(pushes), time.Time.Compare)
		oldest := times[0]
		newest := times[len(times)-1]
		if p.Env.Since(newest) >= quietTime || p.Env.Since(oldest) >= maxQuietWait {
			err = errors.Join(err, p.processRepository(ctx, repo, pushes))
		}
	}
	return len(repos) > 0, err
}

// processRepository pins the pushes to a repository that are images of their own, and removes the processed
// pushes from the list. pushes has the time of each push. Its keys are digests, followed by taggedSuffix if
// the push had a tag.
func (p *Pinner) processRepository(ctx context.Context, repo string, pushes map[string]time.Time) error {
	const noTimeLimit = 0
	request, err := p.NewRequest(automaticActor, noTimeLimit)
	if err != nil {
		return err
	}

	// covered contains each manifest that needs no pin, because it belongs to a record, a conflict, a push
	// with a tag or a pushed index. It is used as a set: any value other than "" means covered. A manifest
	// that this agent has put into the registry belongs to a record, so it is covered too.
	covered := p.wholeImages(ctx, repo)
	for c := range p.Node.Catalog().AllConflicts() {
		covered[c.GetTarget().GetDigest()] = "a conflict"
	}
	for push := range pushes {
		digest, tagged := strings.CutSuffix(push, taggedSuffix)
		parts, err := p.nestedManifests(ctx, repo, digest)
		// After any other error, parts is empty, and the push counts as a manifest without parts.
		if errors.Is(err, transfer.ErrUnavailable) {
			return err
		}

		if tagged {
			covered[digest] = digest
		}
		for _, part := range parts {
			covered[part] = digest
			if err := p.endAutomaticPin(ctx, catalog.PinRef(repo, part)); err != nil {
				return err
			}
		}
	}

	// Harbor sends no notification of a tag that is added through its API, so ask which images still have no
	// tag. If the registry can't list them, every push without a tag counts as still untagged.
	untagged, listErr := p.Registry.Untagged(ctx, repo)
	if errors.Is(listErr, registry.ErrUnavailable) {
		return listErr
	}

	var errs []error
	for push, pushedAt := range pushes {
		if p.Env.Since(pushedAt) < quietTime {
			// This push is too recent, so it stays in the list.
			continue
		}

		_, isStillUntagged := untagged[push]
		mayBeUntagged := isStillUntagged || listErr != nil
		isOwnImage := covered[push] == "" && !strings.HasSuffix(push, taggedSuffix)
		if isOwnImage && mayBeUntagged && p.pinsPushes(repo) {
			pin := catalog.PinRef(repo, push)
			err := request.pinPush(ctx, pin)
			if err != nil && p.Env.Since(pushedAt) < gracePeriod {
				errs = append(errs, err)
				continue // the push stays in the list for another attempt
			}
			if err != nil {
				p.Events.Warning("PinFailed", pin.String(), fmt.Sprintf("it was pushed without a tag, and can't be "+
					"pinned: %s", wording.Of(err)))
			}
		}

		// A nil value removes the push from the list.
		errs = append(errs, p.Store.PutValue(pushKeyPrefix+repo+"@"+push, nil))
	}
	return errors.Join(errs...)
}

// pinPush pins a pushed manifest, unless it is gone, is not valid, or is a referrer such as a signature.
func (r *Request) pinPush(ctx context.Context, pin catalog.Ref) error {
	if m, err := r.Content.ReadManifest(ctx, pin.Repository, catalog.PinnedDigest(pin.Tag)); err == nil {
		if parsed, err := registry.ParseManifest(registry.Manifest(m)); err != nil || parsed.Subject != nil {
			return nil //nolint:nilerr // it is no image
		}
	}

	// NotFound means that the manifest is gone, which is no error here.
	if _, _, err := r.Pin(ctx, pin); status.Code(err) != codes.NotFound {
		return err
	}
	return nil
}

// endAutomaticPin ends the automatic pin of a manifest whose index has arrived later. It leaves the pin alone
// if a person has made it, or if it is older than gracePeriod.
func (p *Pinner) endAutomaticPin(ctx context.Context, pin catalog.Ref) error {
	rec, _ := p.Node.Catalog().Get(pin)
	isAutomatic := catalog.IsPin(rec) && rec.GetPublishedBy() == automaticActor
	if !isAutomatic || p.Env.Since(rec.GetPublishedAt().AsTime()) > gracePeriod {
		return nil
	}

	const noOrigin = "" // the deletion was not found in the registry of any site
	_, err := p.Publisher.Unpublish(ctx, pin, rec, noOrigin, automaticActor)
	return err
}
