package refs

import "github.com/fanout-io/fanout/pkg/agent/internal/site/desired"

// Overtaken returns the newest release of a repository if this site shows it, and has put an older image after it.
// Otherwise it returns "". A live release counts as new.
func (t *Table) Overtaken(repo, put string) (newest string) {
	current := t.deps.Desired.Current(t.deps.Desired.Catalog(), repo)
	if current.Newest == put || current.Live[put] || !t.shows(repo, current.Newest) {
		return ""
	}
	return current.Newest
}

// NeedsDate reports whether an image still needs the tag that dates it: it is wanted, and the newest release of its
// repository is this image or has not arrived.
func (t *Table) NeedsDate(repo, digest string) (bool, error) {
	snap := t.deps.Desired.Catalog()
	newest := t.deps.Desired.Current(snap, repo).Newest
	if newest == digest || !desired.IsComplete(snap) {
		return true, nil
	}
	stage, err := t.Stage(snap, repo, digest)
	return stage >= Wanted && !t.shows(repo, newest), err
}
