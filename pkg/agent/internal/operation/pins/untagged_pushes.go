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

	for {
		var searchErr error
		if time.Since(lastSearch) >= searchInterval {
			lastSearch = time.Now()
			searchErr = p.searchMissed(ctx)
		}

		waiting, processErr := p.processPushes(ctx)
		if err := errors.Join(searchErr, processErr); err != nil && ctx.Err() == nil {
			p.Logger.Warn("pushes by digest can't be published now", "error", err)
		}

		if !waiting && len(p.Config.Publish.Digests) == 0 {
			return // no new push can be listed
		}

		timeout := searchInterval - time.Since(lastSearch)
		if waiting {
			timeout = min(timeout, quietTime/4) // notice soon that a repository has become quiet
		}
		if _, alive := p.Pushed.Wait(ctx, time.Second /* minWait */, timeout); !alive {
			return
		}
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
		if known && p.pinsPushes(repo) {
			errs = append(errs, p.searchRepository(ctx, repo, state.From, now))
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

// searchRepository adds to the list the images without a tag that were pushed to a repository after from.
func (p *Pinner) searchRepository(ctx context.Context, repo string, from, now time.Time) error {
	var errs []error
	untagged, err := p.Registry.Untagged(ctx, repo)
	if !errors.Is(err, registry.ErrProxyCache) { // nobody can push to a proxy cache, so nothing is missed
		errs = append(errs, err)
	}

	for digest, pushedAt := range untagged {
		_, isOrWasPinned := p.Node.Catalog().Get(catalog.PinRef(repo, digest))
		if isOrWasPinned || !pushedAt.After(from) {
			continue
		}
		// The registry's clock may be ahead, and a push must not be listed with a time in the future.
		if pushedAt.After(now) {
			pushedAt = now
		}
		errs = append(errs, p.Store.WriteValue(pushKeyPrefix+repo+"@"+digest, pushedAt))
	}
	return errors.Join(errs...)
}

// processPushes processes the listed pushes to the repositories that are quiet. It reports whether the list
// may still have pushes that wait.
func (p *Pinner) processPushes(ctx context.Context) (waiting bool, err error) {
	repos, listErr := p.listedPushes()
	errs := []error{listErr}
	for repo, pushes := range repos {
		times := slices.SortedFunc(maps.Values(pushes), time.Time.Compare)
		oldest := times[0]
		newest := times[len(times)-1]
		if p.Env.Since(newest) >= quietTime || p.Env.Since(oldest) >= maxQuietWait {
			errs = append(errs, p.processRepository(ctx, repo, pushes))
		}
	}
	return len(repos) > 0, errors.Join(errs...)
}

// pushTimes has the time of each listed push to one repository. A key is a digest, followed by taggedSuffix if
// the push had a tag.
type pushTimes map[string]time.Time

// listedPushes returns the listed pushes by repository. After an error, it returns those that it could read.
func (p *Pinner) listedPushes() (map[string]pushTimes, error) {
	stored, err := p.Store.Values(pushKeyPrefix) // the keys come without their prefix
	repos := map[string]pushTimes{}
	for key, value := range stored {
		var at time.Time
		_ = json.Unmarshal(value, &at) // a push without a valid time counts as old
		repo, push, _ := strings.Cut(key, "@")
		if repos[repo] == nil {
			repos[repo] = pushTimes{}
		}
		repos[repo][push] = at
	}
	return repos, err
}

// processRepository pins the pushes to a repository that are images of their own, and removes the processed
// pushes from the list.
func (p *Pinner) processRepository(ctx context.Context, repo string, pushes pushTimes) error {
	const noTimeLimit = 0
	request, err := p.NewRequest(automaticActor, noTimeLimit)
	if err != nil {
		return err
	}

	covered := p.coveredByCatalog(ctx, repo)
	if err := p.coverPushes(ctx, repo, pushes, covered); err != nil {
		return err
	}

	// Harbor sends no notification of a tag that is added through its API, so ask which images still have no
	// tag. If the registry can't list them, every push without a tag counts as still untagged.
	untagged, listErr := p.Registry.Untagged(ctx, repo)
	if errors.Is(listErr, registry.ErrUnavailable) {
		return listErr
	}
	canListUntagged := listErr == nil

	var errs []error
	for push, pushedAt := range pushes {
		if p.Env.Since(pushedAt) < quietTime {
			continue // the push is too recent, so it stays in the list
		}

		digest, hadTag := strings.CutSuffix(push, taggedSuffix)
		_, isStillUntagged := untagged[digest]
		hasTag := hadTag || (canListUntagged && !isStillUntagged)
		if !hasTag && !covered[digest] && p.pinsPushes(repo) {
			if err := request.pinPushOrGiveUp(ctx, catalog.PinRef(repo, digest), pushedAt); err != nil {
				errs = append(errs, err)
				continue // the push stays in the list for another attempt
			}
		}

		// A nil value removes the push from the list.
		errs = append(errs, p.Store.PutValue(pushKeyPrefix+repo+"@"+push, nil))
	}
	return errors.Join(errs...)
}

// coveredByCatalog returns the manifests that need no pin because they belong to a record or to a conflict.
// That includes the manifests that this agent has put into the registry itself.
func (p *Pinner) coveredByCatalog(ctx context.Context, repo string) map[string]bool {
	covered := map[string]bool{}
	for manifest, image := range p.wholeImages(ctx, repo) {
		covered[manifest] = image != ""
	}
	for c := range p.Node.Catalog().AllConflicts() {
		covered[c.GetTarget().GetDigest()] = true
	}
	return covered
}

// coverPushes adds to covered the manifests that were pushed with a tag, and the parts of the pushed indexes.
// A part that arrived long before its index may already have an automatic pin, which coverPushes ends.
func (p *Pinner) coverPushes(ctx context.Context, repo string, pushes pushTimes, covered map[string]bool) error {
	for push := range pushes {
		digest, hadTag := strings.CutSuffix(push, taggedSuffix)
		if hadTag {
			covered[digest] = true
		}

		parts, err := p.nestedManifests(ctx, repo, digest)
		if errors.Is(err, transfer.ErrUnavailable) {
			return err
		}
		// After any other error, the push counts as a manifest without parts.
		for _, part := range parts {
			covered[part] = true
			if err := p.endAutomaticPin(ctx, catalog.PinRef(repo, part)); err != nil {
				return err
			}
		}
	}
	return nil
}

// pinPushOrGiveUp calls pinPush, and returns its error while another attempt is due. Once the push is older
// than gracePeriod, it gives up: it reports the failure as an event, and returns nil.
func (r *Request) pinPushOrGiveUp(ctx context.Context, pin catalog.Ref, pushedAt time.Time) error {
	err := r.pinPush(ctx, pin)
	if err == nil || r.Env.Since(pushedAt) < gracePeriod {
		return err
	}
	r.Events.Warning("PinFailed", pin.String(), fmt.Sprintf("it was pushed without a tag, and can't be "+
		"pinned: %s", wording.Of(err)))
	return nil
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
