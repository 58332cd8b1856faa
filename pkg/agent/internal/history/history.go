// Package history knows the past of the registry. From that follows what a difference between the registry
// and the catalog means: a push, a deletion, an image from before the agent, or a registry that was wiped or
// restored.
package history

import (
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
)

// History has what was pushed when, what the registry had before the agent, and when the registry was last
// lost. A registry is lost if it was wiped, or restored from a backup.
type History struct {
	*local.Site

	Pushes   Pushes // the last push of each ref
	Disputed Pushes // since when a ref shows what the catalog contradicts, or is listed and shows nothing
	deleted  Pushes // when the deletion of a tag, or of "repository@digest", was last reported
	marker   Marker
	baseline Baseline
	Existing Existing
	Stale    work.Nudge // the registry's content may have changed without notifications, so it must be swept
}

// New returns the history of a site's registry. LoadMarker and LoadBaseline must follow.
func New(site *local.Site) *History { return &History{Site: site, Stale: work.NewNudge()} }
