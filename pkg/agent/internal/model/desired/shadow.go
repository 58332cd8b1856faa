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

// In shadow mode, something else fills the registry, such as Harbor's replication. The agent compares and reports, and
// changes only the repositories that headquarters has taken over. The registry's client asks MayWrite before each
// request that changes something, so nothing can be forgotten; all others ask Shadows first, and don't even try. Only the
// agent's own tags from before are removed: see package sweep.

// shadowState has the takeovers of this site, and the changes in progress. It is safe for concurrent use.
type shadowState struct {
	mu           sync.Mutex
	table        *catalogv1.Access // that has these takeovers
	takeovers    []catalog.Takeover
	writesByRule map[string]int // requests in progress that change the registry, by the rule that allows them
}

// Shadows reports whether the agent only watches a repository of its registry.
func (v *View) Shadows(repository string) bool {
	return v.config.Mode == config.ModeShadow && v.takeoverRuleFor(repository) == ""
}

// takeoverRuleFor returns the rule of a takeover that has a repository; empty: none has.
func (v *View) takeoverRuleFor(repository string) string {
	if repository == "" || OwnRepository(repository) { // "": the registry itself
		return ""
	}
	for _, t := range v.takeovers() {
		if t.Has(v.config.Site, repository) {
			return t.Rule
		}
	}
	return ""
}

// takeovers returns those of this site.
func (v *View) takeovers() []catalog.Takeover {
	table := v.Catalog().Access()
	v.shadow.mu.Lock()
	defer v.shadow.mu.Unlock()
	if table != v.shadow.table {
		v.shadow.table = table
		v.shadow.takeovers = slices.DeleteFunc(catalog.Takeovers(table), func(t catalog.Takeover) bool {
			return !slices.Contains(t.Sites, v.config.Site)
		})
	}
	return v.shadow.takeovers
}

// MayWrite reports whether the agent may change a repository of its registry now. If so, done must follow the request.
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

// Shadow returns what the site reports of its shadow mode; nil: it is not in that mode.
func (v *View) Shadow() *treev1.Shadow {
	if v.config.Mode != config.ModeShadow {
		return nil
	}
	out := &treev1.Shadow{}
	for _, t := range v.takeovers() {
		out.TakenOver = append(out.TakenOver, t.Rule)
		out.Repositories = append(out.Repositories, t.Repository)
	}
	v.shadow.mu.Lock()
	defer v.shadow.mu.Unlock()
	for rule := range v.shadow.writesByRule {
		out.TakenOver = append(out.TakenOver, rule)
	}
	slices.Sort(out.TakenOver)
	out.TakenOver = slices.Compact(out.TakenOver)
	return out
}

// Takeovers names the takeovers of this site, so that a change of them is noticed.
func (v *View) Takeovers() string {
	if v.config.Mode != config.ModeShadow {
		return ""
	}
	var ids []string
	for _, t := range v.takeovers() {
		ids = append(ids, t.ID())
	}
	return strings.Join(ids, " ")
}

// MovesTags reports whether this site moves the tags of a repository. Below headquarters it does not in shadow mode.
func (v *View) MovesTags(repo string) bool { return v.config.Headquarters() || !v.Shadows(repo) }
