package embedded

import (
	"os"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// This file keeps the previous images of tags for some time: see Config.KeepPrevious.
//
// The distribution registry stores a history in the directory of each tag, with a link file for each manifest
// to which the tag has ever pointed. When a tag moves away from a manifest, the registry sets the modification
// time of that link. So the time survives a restart, applies to every registry that serves the same storage,
// and is removed with the tag.

// historyPath returns the directory that contains the history of a tag.
func (u *usage) historyPath(repo, tag string) string {
	return filepath.Join(u.tagPath(repo, tag), "index")
}

// recordPreviousTarget records that a tag has pointed to a manifest until now.
func (u *usage) recordPreviousTarget(repo, tag, digest string) error {
	link := filepath.Join(u.historyPath(repo, tag), digestPath(digest), linkFile)
	return ignoreNotExist(os.Chtimes(link, time.Time{}, u.env.Now()))
}

// eachPrevious calls visit for each manifest that must stay because a tag has recently pointed to it. It skips
// fallback tags. Such a tag points to the list of an image's referrers, so its history has no images.
func (v *repositoryView) eachPrevious(visit func(entry) error) error {
	if v.collector.keepPrevious == nil {
		return nil
	}

	// Believed is the current time, except that it stands still while the machine's clock may be wrong. So a
	// jump of the clock expires nothing.
	since := v.collector.env.Believed().Add(-v.collector.keepPrevious())
	for _, t := range v.tags {
		if _, fallback := oci.IsFallbackTag(t.name); fallback {
			continue
		}

		history, err := listEntries(v.collector.historyPath(v.repo, t.name), linkFile)
		if ignoreNotExist(err) != nil {
			return err
		}
		for _, e := range history {
			if !v.isProtectedPrevious(e, since) {
				continue
			}
			if err := visit(e); err != nil {
				return err
			}
		}
	}
	return nil
}

// isProtectedPrevious reports whether an entry of a tag's history keeps its manifest. since is the beginning of
// the period Config.KeepPrevious.
func (v *repositoryView) isProtectedPrevious(e entry, since time.Time) bool {
	if _, manifestExists := v.revisions[e.digest]; !manifestExists || !e.exists {
		return false // the manifest or the entry was deleted
	}
	movedAway := e.lastUsed
	if movedAway.Before(since) {
		return false
	}
	// If the disk is short of space, Reclaim ends the protection early for the moves up to previousUntil.
	return movedAway.After(v.collector.previousUntil)
}
