package embedded

import (
	"os"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// The directory of a tag has a link for each manifest that the tag has shown. The time of that link is set when the
// tag moves away. So the time survives the process, applies to every registry that serves the same storage, and is
// removed with the tag.

func (u *usage) historyPath(repo, tag string) string {
	return filepath.Join(u.tagPath(repo, tag), "index")
}

// recordPreviousTarget records that a tag has shown a manifest until now.
func (u *usage) recordPreviousTarget(repo, tag, digest string) error {
	link := filepath.Join(u.historyPath(repo, tag), digestPath(digest), linkFile)
	return ignoreNotExist(os.Chtimes(link, time.Time{}, u.env.Now()))
}

// eachPrevious visits the manifests that stay because a tag has shown them, unless they were deleted. Earlier lists of
// referrers are no images.
func (v *repositoryView) eachPrevious(visit func(entry) error) error {
	if v.collector.keepPrevious == nil {
		return nil
	}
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
			ended := e.lastUsed.Before(since) || !e.lastUsed.After(v.collector.previousUntil)
			if _, there := v.revisions[e.digest]; !there || !e.exists || ended {
				continue
			}
			if err := visit(e); err != nil {
				return err
			}
		}
	}
	return nil
}
