package embedded

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// ReclaimOptions configures Reclaim, which is a garbage collection for a disk that is short of space. It gives
// up some of the protections of a regular collection:
//
//   - Grace shortens the time for which unused content and uploads stay.
//   - PreviousUntil drops the previous images of tags that moved at or before that time.
//   - IgnoreKeep drops the content that only Config.Keep protects.
//
// Uploading, if set, reports whether the caller will continue an upload, which then stays.
type ReclaimOptions struct {
	Grace         time.Duration
	PreviousUntil time.Time
	Uploading     func(repo, id string) bool
	IgnoreKeep    bool
}

// forReclaim returns a copy of the collector that applies opts. The copy's grace period may be too short to
// protect an unfinished push. So the copy explicitly keeps the content that c.pushes tracks for such pushes.
func (c *collector) forReclaim(opts ReclaimOptions) *collector {
	reclaiming := *c
	reclaiming.grace = min(c.grace, opts.Grace)
	reclaiming.previousUntil = opts.PreviousUntil

	reclaiming.keep = func(repo string) (map[string]bool, error) {
		keep := c.pushes.partsIn(repo)
		if c.keep == nil || opts.IgnoreKeep {
			return keep, nil
		}
		needed, err := c.keep(repo)
		maps.Copy(keep, needed)
		return keep, err
	}

	// IgnoreKeep must free space even if the disk is full, where forget fails because it cannot store anything.
	if opts.IgnoreKeep && c.forget != nil {
		reclaiming.forget = func(repo string, digests ...string) error {
			_ = c.forget(repo, digests...)
			return nil
		}
	}
	return &reclaiming
}

// Reclaim frees disk space now. It removes the uploads that nobody continues, and then collects garbage,
// unless Config.Collect disables collections.
func (e *Registry) Reclaim(ctx context.Context, opts ReclaimOptions) error {
	c := e.collector.forReclaim(opts)

	isSpared := func(repo, id string) bool { return c.sparesUpload(repo, id, opts) }
	uploadsErr := c.removeUploads(c.cutoff(opts.Grace), isSpared)

	if e.cfg.Collect <= 0 {
		return uploadsErr
	}

	result, err := c.run(ctx)
	postponed := ctx.Err() != nil || errors.Is(err, errCollecting) || errors.Is(err, errKeepUnknown)
	if !postponed {
		e.reportCollection(result, err)
	}
	return errors.Join(uploadsErr, err)
}

// sparesUpload reports whether Reclaim must leave an upload alone, however old it is.
func (c *collector) sparesUpload(repo, id string, opts ReclaimOptions) bool {
	// Spare an empty upload: removing it would free no space, and its owner is not known before the first
	// write.
	if isEmptyUpload(filepath.Join(c.repositoryPath(repo), "_uploads", id)) {
		return true
	}
	// Spare an upload that belongs to a client's unfinished push.
	if c.pushes.partsIn(repo)[id] {
		return true
	}
	return opts.Uploading != nil && opts.Uploading(repo, id)
}

// Reclaimable contains the numbers of bytes that Reclaim could free:
//
//   - Garbage is content that nothing needs.
//   - Expendable is content that only expendable tags need.
//   - Previous is the content of previous images, by the time at which a tag last moved away from them. Passing
//     that time as ReclaimOptions.PreviousUntil frees the content.
type Reclaimable struct {
	Garbage, Expendable int64
	Previous            map[time.Time]int64
}

// Reclaimable measures how much space Reclaim could free, and removes nothing. expendable selects the tags
// that the caller is willing to delete.
//
// It divides the blobs that need not stay into three sums: the blobs of previous images (to which a tag
// pointed until recently), the blobs that only expendable tags need, and garbage.
func (e *Registry) Reclaimable(ctx context.Context, opts ReclaimOptions,
	expendable func(repo, tag string) bool) (Reclaimable, error) {
	sum := Reclaimable{Previous: map[time.Time]int64{}}
	if e.cfg.Collect <= 0 {
		return sum, nil
	}

	c := e.collector.forReclaim(opts)
	survey, err := c.surveyRetention(ctx, expendable)
	if err != nil {
		return sum, err
	}
	linked, err := c.linkedDigests(ctx)
	if err != nil {
		return sum, err
	}

	for digest := range linked {
		if survey.needed[digest] {
			continue
		}
		blob, err := os.Stat(filepath.Join(c.blobPath(digest), dataFile))
		if err != nil {
			continue
		}

		replacedAt := survey.replacedAt[digest]
		switch {
		case !replacedAt.IsZero():
			sum.Previous[replacedAt] += blob.Size()
		case survey.expendable[digest]:
			sum.Expendable += blob.Size()
		default:
			sum.Garbage += blob.Size()
		}
	}
	return sum, nil
}

// retentionSurvey records, for all repositories together, why the storage keeps each digest.
type retentionSurvey struct {
	// needed contains the digests that must stay.
	needed map[string]bool
	// expendable contains the digests that stay if the expendable tags are not deleted. They may also be needed.
	expendable map[string]bool
	// replacedAt has an entry for each manifest and blob of a previous image. The value is the last time that a
	// tag moved away from an image with that content.
	replacedAt map[string]time.Time
}

// surveyRetention finds out what keeps each digest. Repositories share blobs, so one survey covers them all.
func (c *collector) surveyRetention(ctx context.Context,
	expendable func(repo, tag string) bool) (retentionSurvey, error) {
	repos, err := c.repositories()
	if err != nil {
		return retentionSurvey{}, err
	}

	survey := retentionSurvey{
		needed:     map[string]bool{},
		expendable: map[string]bool{},
		replacedAt: map[string]time.Time{},
	}
	for _, repo := range repos {
		if err := errors.Join(ctx.Err(), survey.addRepository(c, repo, expendable)); err != nil {
			return retentionSurvey{}, err
		}
	}
	for _, repo := range repos {
		survey.followLongLinks(c, repo)
	}
	return survey, nil
}

// addRepository adds the content of one repository to the survey.
func (s retentionSurvey) addRepository(c *collector, repo string, expendable func(repo, tag string) bool) error {
	keepDigests, err := c.keep(repo)
	if err != nil {
		return err
	}
	maps.Copy(s.needed, keepDigests)

	if err := s.markRepository(c, repo, keepDigests, expendable); err != nil {
		// A collection removes nothing from a repository that it can't mark.
		return s.addAllAsNeeded(c, repo)
	}
	return nil
}

// addAllAsNeeded counts all blobs of a repository as needed.
func (s retentionSurvey) addAllAsNeeded(c *collector, repo string) error {
	layers, err := listEntries(c.layersPath(repo), linkFile)
	if err != nil {
		return err
	}
	for _, l := range layers {
		s.needed[l.digest] = true
	}
	return nil
}

// followLongLinks copies the survey's results for each SHA-512 digest in a repository to the SHA-256 digest
// under which the blob is stored.
func (s retentionSurvey) followLongLinks(c *collector, repo string) {
	links, _ := c.longLinks(repo) // collector.linkedDigests reports the error
	for _, digest := range links {
		stored, err := c.readLongLink(repo, digest)
		if err != nil {
			continue
		}
		s.needed[stored] = s.needed[stored] || s.needed[digest]
		s.expendable[stored] = s.expendable[stored] || s.expendable[digest]
		if s.replacedAt[digest].After(s.replacedAt[stored]) {
			s.replacedAt[stored] = s.replacedAt[digest]
		}
	}
}

// markRepository marks the content of a repository as a collection would after the grace period, and records
// the results in the survey. To mark a manifest is to add it and all content below it to view.kept.
// keepDigests contains the digests that must stay although no tag needs them.
func (s retentionSurvey) markRepository(c *collector, repo string, keepDigests map[string]bool,
	expendable func(repo, tag string) bool) error {
	view := &repositoryView{collector: c, repo: repo, references: map[string]references{}, kept: map[string]bool{}}
	// With a cutoff in the future, no content stays merely because it was used recently.
	cutoff := time.Now().Add(clockSlack)
	if err := view.read(cutoff); err != nil {
		return err
	}

	// Content that is marked without the expendable tags must stay.
	allTags := view.tags
	view.tags = slices.DeleteFunc(slices.Clone(allTags), func(t tagLink) bool { return expendable(repo, t.name) })
	if _, err := view.mark(keepDigests, cutoff); err != nil {
		return err
	}
	maps.Copy(s.needed, view.kept)

	// Mark the content of the expendable tags as well.
	for _, t := range allTags {
		if err := view.markKept(t.digest); err != nil {
			return err
		}
	}
	maps.Copy(s.expendable, view.kept)

	// view.tags still lacks the expendable tags, so their previous images do not count.
	return view.eachPrevious(func(image entry) error { return s.addPreviousImage(view, image) })
}

// addPreviousImage records for all content of a previous image when the tag moved away, which is
// image.lastUsed. To find that content, it clears the marks of view, and marks only this image.
func (s retentionSurvey) addPreviousImage(view *repositoryView, image entry) error {
	view.kept = map[string]bool{}
	err := view.markKept(image.digest)

	// Record what was marked, even if a part of the image is unreadable.
	for digest := range view.kept {
		if image.lastUsed.After(s.replacedAt[digest]) {
			s.replacedAt[digest] = image.lastUsed
		}
	}
	return err
}
