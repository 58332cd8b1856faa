package desired

import (
	"slices"
	"strings"
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// In shadow mode, something else fills the registry, such as Harbor's replication. The agent only compares and
// reports. It changes a repository only after headquarters has ordered a takeover, which hands the
// repositories of one replication rule over to fanout.
//
// The registry client calls MayWrite before every request that changes something, so no code path can miss the
// check. All other code calls Shadows first, and does not attempt the change. The only exception is that the
// agent removes its own tags from before the shadow mode: see package sweep.

// shadowState holds the takeovers of this site, and counts the writes in progress. It is safe for concurrent use.
type shadowState struct {
	mu sync.Mutex
	// table is the access table, which is the part of the catalog that also stores the takeovers. takeovers
	// caches those of its takeovers that include this site.
	table     *catalogv1.Access
	takeovers []catalog.Takeover
	// writesByRule counts the running requests that change the registry, by the rule whose takeover allows them.
	writesByRule map[string]int
}

// Shadows reports whether the agent only watches a repository of its registry: the site is in shadow mode, and
// the repository has not been taken over.
func (v *View) Shadows(repository string) bool {
	return v.config.Mode == config.ModeShadow && v.takeoverRuleFor(repository) == ""
}

// takeoverRuleFor returns the name of the replication rule whose takeover covers a repository at this site. It
// returns "" if no takeover covers the repository.
func (v *View) takeoverRuleFor(repository string) string {
	// A takeover never covers fanout's own repositories, or a request that concerns no repository (an empty
	// name).
	if repository == "" || IsOwnRepository(repository) {
		return ""
	}

	for _, t := range v.takeovers() {
		if t.Has(v.config.Site, repository) {
			return t.Rule
		}
	}
	return ""
}

// takeovers returns the takeovers that include this site. The result is shared and must not be modified.
func (v *View) takeovers() []catalog.Takeover {
	table := v.Catalog().Access()
	v.shadow.mu.Lock()
	defer v.shadow.mu.Unlock()

	// The catalog replaces the table whenever it changes, so the same pointer means the same takeovers.
	if table != v.shadow.table {
		v.shadow.table = table
		v.shadow.takeovers = slices.DeleteFunc(catalog.Takeovers(table), func(t catalog.Takeover) bool {
			return !slices.Contains(t.Sites, v.config.Site)
		})
	}
	return v.shadow.takeovers
}

// MayWrite reports whether the agent may change a repository of its registry now. If ok is true, the caller
// must call done when its request has ended. Until then, the site keeps reporting the takeover that allowed the
// request, even if headquarters has undone it.
func (v *View) MayWrite(repository string) (done func(), ok bool) {
	if v.config.Mode != config.ModeShadow {
		return func() {}, true
	}
	rule := v.takeoverRuleFor(repository)
	if rule == "" {
		return nil, false
	}

	v.shadow.mu.Lock()
	defer v.shadow.mu.Unlock()
	if v.shadow.writesByRule == nil {
		v.shadow.writesByRule = map[string]int{}
	}
	v.shadow.writesByRule[rule]++

	return func() {
		v.shadow.mu.Lock()
		defer v.shadow.mu.Unlock()
		v.shadow.writesByRule[rule]--
		if v.shadow.writesByRule[rule] == 0 {
			delete(v.shadow.writesByRule, rule)
		}
	}, true
}

// ShadowReport returns the part of the site's report that describes its shadow mode. It returns nil if the site is
// not in shadow mode.
func (v *View) ShadowReport() *treev1.Shadow {
	if v.config.Mode != config.ModeShadow {
		return nil
	}

	out := &treev1.Shadow{}
	for _, t := range v.takeovers() {
		out.TakenOver = append(out.TakenOver, t.Rule)
		out.Repositories = append(out.Repositories, t.Repository)
	}

	// A rule also counts as taken over while requests that its takeover has allowed are still running.
	v.shadow.mu.Lock()
	defer v.shadow.mu.Unlock()
	for rule := range v.shadow.writesByRule {
		out.TakenOver = append(out.TakenOver, rule)
	}

	slices.Sort(out.TakenOver)
	out.TakenOver = slices.Compact(out.TakenOver)
	return out
}

// TakeoverIDs returns the IDs of this site's takeovers as one string, so that callers can detect a change by
// comparing it. It returns "" if the site is not in shadow mode.
func (v *View) TakeoverIDs() string {
	if v.config.Mode != config.ModeShadow {
		return ""
	}

	var ids []string
	for _, t := range v.takeovers() {
		ids = append(ids, t.ID())
	}
	return strings.Join(ids, " ")
}

// MovesTags reports whether this site moves the tags of a repository. A site of headquarters always counts as doing
// so. Any other site does unless it merely watches the repository in shadow mode.
func (v *View) MovesTags(repo string) bool { return v.config.Headquarters() || !v.Shadows(repo) }
