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
// deleted manifests. It also skips the history of fallback tags, which consists of old lists of referrers and
// not of images.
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
			_, manifestExists := v.revisions[e.digest]
			// In a history, lastUsed is the time at which the tag moved away. The protection has ended if that
			// is longer ago than keepPrevious, or if Reclaim has ended it early with previousUntil.
			isExpired := e.lastUsed.Before(since) || !e.lastUsed.After(v.collector.previousUntil)
			if !manifestExists || !e.exists || isExpired {
				continue
			}
			if err := visit(e); err != nil {
				return err
			}
		}
	}
	return nil
}
