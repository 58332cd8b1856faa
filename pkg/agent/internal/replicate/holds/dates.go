package holds

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// This file keeps the push times of the images in Harbor in the same order as at headquarters. Here, a release
// is any tag except those of signatures and pins.
//
// Harbor's retention rules keep the most recently pushed images. But releases can arrive out of order: the
// urgent app/web:3 may overtake app/web:2, which then looks newer. So after an older tag is put, each newer
// image is dated again, which means that it gets a new push time. The newest image is dated at once. All of
// them are dated, oldest first, when no older release is on its way any more.
//
// Harbor takes the push time of an image from its newest tag, in whole seconds, and a tag that is put again
// keeps its old time. So each image has two date tags, which are put in turn. They have the form of hold tags,
// which every version of fanout leaves out of the catalog.

const (
	// dateKeyPrefix is the prefix of the store's keys for datingState. The name of the repository follows it.
	dateKeyPrefix = "dates/"
	// dateTagPrefix is the prefix of date tags.
	dateTagPrefix = registry.HoldPrefix + "00000"
	// dateStep is the minimum time between the put of a tag and the next date, since Harbor compares whole
	// seconds.
	dateStep = time.Second
	// olderPollInterval is the time between two checks whether older releases are still on their way.
	olderPollInterval = 10 * time.Second
	// dateTagHexDigits is how many hex digits of the image's digest a date tag contains.
	dateTagHexDigits = 6
)

func isDateTag(tag string) bool { return strings.HasPrefix(tag, dateTagPrefix) }

// needsDate reports whether the image of h is among the latest releases of its repository, whose order is
// maintained. It also reports true while the catalog is incomplete.
func needsDate(view *desired.View, h hold) bool {
	snap := view.Catalog()
	if !desired.IsComplete(snap) {
		return true
	}
	return slices.ContainsFunc(view.Current(snap, h.repo).Latest, func(record *catalogv1.Record) bool {
		return catalog.TagDigest(view.Project(record)) == h.digest
	})
}

// datingState is the stored state of a repository whose images are out of order. It is stored before the older
// tag is put, so that it survives a crash.
type datingState struct {
	// Undated contains the digests of the images that need a new date. Any image that is newer than one of them
	// needs a new date, too.
	Undated []string `json:"undated"`
	// NewestDated is set if the newest image has been dated while older releases are still on their way.
	NewestDated bool `json:"newestDated,omitempty"`
	// LastPut is when a tag was last put in the repository.
	LastPut time.Time `json:"lastPut"`
}

// Dates keeps the push times of the images of each repository in the same order as at headquarters.
type Dates struct {
	Config   *config.Config
	Env      *env.Env
	Registry *local.Registry
	Content  *source.Local
	Desired  *desired.View
	Refs     *refs.Table
	// Due is the queue of the repositories whose images need dates. Run stops it when it returns.
	Due    *queue.Queue
	Logger *slog.Logger

	// locks has a lock for each repository, so that no tag is put while an image gets its date.
	locks wait.Locks
}

// isEnabled reports whether this site may have retention rules that depend on push times: its registry is a
// Harbor, and the settings accept that tags are deleted there. d may be nil.
func (d *Dates) isEnabled() bool {
	if d == nil || d.Config.Registry.Type != registry.TypeHarbor {
		return false
	}
	return d.Desired.Catalog().Settings().GetDrift().GetDeleted() == "accept"
}

// servedReleases returns the latest releases of a repository whose tags this site has put, newest first.
// images[i] is the digest of records[i].
func (d *Dates) servedReleases(repo string) (records []*catalogv1.Record, images []string) {
	for _, record := range d.Desired.Current(d.Desired.Catalog(), repo).Latest {
		// ShownBy returns the digest that the group should serve.
		digest := catalog.ShownBy(record, d.Config.Group)
		if st, _ := d.Refs.Stored(catalog.RefOf(record)); st.IsOwn(digest) {
			records = append(records, record)
			images = append(images, digest)
		}
	}
	return records, images
}

// BeforePut must be called before the tag of a record is put. It locks the repository, and stores which images
// will need a new date. The caller must call done after the put.
func (d *Dates) BeforePut(ctx context.Context, record *catalogv1.Record) (done func(), err error) {
	if !d.isEnabled() || !catalog.IsRelease(record.GetTag()) {
		return func() {}, nil
	}

	repo := record.GetRepository()
	unlock, err := d.locks.Lock(ctx, repo)
	if err != nil {
		return nil, err
	}

	var before datingState
	readErr := d.Registry.Store.ReadValue(dateKeyPrefix+repo, &before)
	undated := d.undatedAfterPut(record, before.Undated)
	staysInOrder := len(before.Undated) == 0 && len(undated) == 0
	if readErr == nil && staysInOrder {
		return unlock, nil
	}

	// The state is saved even if the read has failed, which replaces a state that can't be read.
	saveErr := d.save(repo, datingState{Undated: undated})
	if err := cmp.Or(readErr, saveErr); err != nil {
		unlock()
		return nil, err
	}

	return func() {
		defer unlock()
		_ = d.save(repo, datingState{Undated: undated}) // This only updates LastPut.
		d.Due.After(queue.Key{Repository: repo}, dateStep)
	}, nil
}

// undatedAfterPut returns the images that need a new date once the tag of a record is put: those that are newer
// than its image, and those that needed a date before.
func (d *Dates) undatedAfterPut(record *catalogv1.Record, undatedBefore []string) (undated []string) {
	repo := record.GetRepository()
	digest := catalog.TagDigest(record)
	records, images := d.servedReleases(repo)

	// A live release, which is the image of a channel such as "live", counts as the newest whatever its age.
	onlyOlderFollow := d.Desired.Current(d.Desired.Catalog(), repo).Live[digest]
	for i, image := range images {
		if image == digest {
			// The image is already here, maybe under a newer tag. That tag determines its place in the order.
			onlyOlderFollow = true
			continue
		}
		isNewer := !onlyOlderFollow && catalog.CompareAge(records[i], record) < 0
		if isNewer || slices.Contains(undatedBefore, image) {
			undated = append(undated, image)
		}
	}
	return undated
}

// save stores the state of a repository, with the current time as LastPut. It deletes the state if no image
// needs a date.
func (d *Dates) save(repo string, state datingState) error {
	state.LastPut = d.Env.Now()
	if len(state.Undated) == 0 {
		return d.Registry.Store.PutValue(dateKeyPrefix+repo, nil) // nil deletes the key
	}
	return d.Registry.Store.WriteValue(dateKeyPrefix+repo, state)
}

// Run dates the images of the queued repositories until ctx ends. The site must already have its catalog.
func (d *Dates) Run(ctx context.Context) {
	defer d.Due.Stop()

	// Resume the work from before a restart. If this read fails, the next put in each repository finds its
	// state.
	stored, _ := d.Registry.Store.Values(dateKeyPrefix)
	for repo := range stored {
		d.Due.After(queue.Key{Repository: repo}, olderPollInterval)
	}

	d.Due.Serve(ctx, queue.PerRepository, func(key queue.Key) {
		next, err := d.dateNextImage(ctx, key.Repository)
		result := queue.Result{Wait: queue.Timeout, After: next}
		failures := d.Due.Failures(key)
		if err != nil {
			if failures == 0 && ctx.Err() == nil {
				d.Logger.Info("images wait for their dates", "repository", key.Repository, "error", err)
			}
			result = queue.Retry(dateStep + queue.Delay(d.Env, failures, queue.BackoffMax, registry.RetryAfter(err)))
		}
		d.Due.Finish(key, result)
	})
}

// dateNextImage dates at most one image of a repository. It returns the time until it should be called again,
// or 0 if all images are in order.
func (d *Dates) dateNextImage(ctx context.Context, repo string) (next time.Duration, err error) {
	unlock, err := d.locks.Lock(ctx, repo)
	if err != nil {
		return 0, err
	}
	defer unlock()

	var state datingState
	if err := d.Registry.Store.ReadValue(dateKeyPrefix+repo, &state); err != nil || len(state.Undated) == 0 {
		return 0, err
	}
	if passed := d.Env.Since(state.LastPut); passed >= 0 && passed < dateStep {
		return dateStep - passed, nil
	}

	records, images := d.servedReleases(repo) // newest first
	oldest, found := lastIndexOfAny(images, state.Undated)
	if !found || !d.isEnabled() || d.Desired.Shadows(repo) {
		return 0, d.save(repo, datingState{}) // Nothing is left to do, and this deletes the state.
	}

	if !d.Refs.AwaitsOlder(records[oldest]) {
		// No older release is on its way. Date the oldest undated image now, and all newer ones after it.
		return d.redateAndSave(ctx, catalog.RefOf(records[oldest]), images[oldest], datingState{Undated: images[:oldest]})
	}

	// Older releases are still on their way. Until they have arrived, only the newest image is dated.
	if state.NewestDated {
		return olderPollInterval, nil
	}
	state.NewestDated = true
	return d.redateAndSave(ctx, catalog.RefOf(records[0]), images[0], state)
}

// lastIndexOfAny returns the index of the last image that is among the wanted ones.
func lastIndexOfAny(images, wanted []string) (index int, found bool) {
	for i, image := range slices.Backward(images) {
		if slices.Contains(wanted, image) {
			return i, true
		}
	}
	return 0, false
}

// redateAndSave dates an image, and then saves the state of its repository. Its results are those of
// dateNextImage.
func (d *Dates) redateAndSave(ctx context.Context, ref catalog.Ref, digest string, state datingState) (time.Duration, error) {
	repo := ref.Repository
	err := d.redate(ctx, ref, digest)
	if local.IsTemporary(err) {
		return 0, err
	}
	if err != nil {
		// Continue anyway, because the newer images must still get their dates.
		d.Logger.Warn("an image may not be dated in the order of headquarters",
			"repository", repo, "digest", digest, "error", err)
	}
	return dateStep, d.save(repo, state)
}

// redate makes an image the most recently pushed one, unless the tag of ref no longer points to it. It puts
// the new date tag before it deletes the old one, so that the image keeps a date tag in between.
func (d *Dates) redate(ctx context.Context, ref catalog.Ref, digest string) error {
	if served, err := d.Registry.Observe(ctx, ref); err != nil || served != digest {
		return err
	}

	// The two date tags take turns. If the first one exists, the second one is put.
	repo := ref.Repository
	tagPrefix := dateTagPrefix + digests.Hex(digest)[:dateTagHexDigits]
	newTag := tagPrefix + "1"
	oldTag := tagPrefix + "2"
	existing, err := d.Registry.Observe(ctx, catalog.Ref{Repository: repo, Tag: newTag})
	if err != nil {
		return err
	}
	if existing != "" {
		newTag, oldTag = oldTag, newTag
		// If an earlier attempt ended between its put and its deletion, both tags exist. The new tag must be
		// deleted first, because it would keep its old time.
		if err := d.Registry.DeleteTag(ctx, repo, newTag); err != nil && !errors.Is(err, registry.ErrNotFound) {
			return err
		}
	}

	err = d.replaceTag(ctx, repo, digest, oldTag, newTag)
	if errors.Is(err, registry.ErrNotFound) {
		return nil // The image is gone, or it had no date tag yet.
	}
	return err
}

// replaceTag puts newTag on an image, and then deletes oldTag.
func (d *Dates) replaceTag(ctx context.Context, repo, digest, oldTag, newTag string) error {
	manifest, err := d.Content.ReadManifest(ctx, repo, digest)
	if err != nil {
		return err
	}
	if err := d.Registry.PutManifest(ctx, repo, newTag, registry.Manifest(manifest)); err != nil {
		return err
	}
	return d.Registry.DeleteTag(ctx, repo, oldTag)
}
