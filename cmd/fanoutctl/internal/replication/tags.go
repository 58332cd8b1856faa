package replication

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/view"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// filterOf returns subscribe.tags of a group; nil: it shows all tags.
func (r *review) filterOf(g view.Group) *catalogv1.TagFilter {
	return r.supply.groups[g.Group].GetKeepRule().GetTags()
}

// tagsAgree reports whether every group of the rule has the rule's tag filters in subscribe.tags.
func (r *review) tagsAgree() bool {
	include, exclude, ok := rules.Tags(r.rule.policy)
	reached := filter(r.fabric.groups, r.rule.reaches)
	return ok && len(reached) > 0 && !slices.ContainsFunc(reached, func(g view.Group) bool {
		f := r.filterOf(g)
		has := func(in, out []string) bool {
			return len(filter(include, func(e string) bool { return !slices.Contains(in, e) })) == 0 &&
				len(filter(exclude, func(e string) bool { return !slices.Contains(slices.Concat(out, f.GetExclude()), e) })) == 0
		}
		return !has(f.GetInclude(), nil) && !slices.ContainsFunc(f.GetRules(), func(x *catalogv1.TagRule) bool {
			return has(x.GetInclude(), x.GetExclude())
		})
	})
}

// checkTags notes the images that only one of fanout and the rule would deliver because of their tags.
func (r *review) checkTags() {
	reached := filter(r.fabric.groups, r.rule.reaches)
	sources := filter(r.fabric.groups, r.rule.leaves)
	type key struct{ group, repository string }
	filters := map[key]func(string) bool{}
	filterAt := func(g view.Group, repository string) func(string) bool {
		k := key{g.Group, repository}
		if _, ok := filters[k]; !ok {
			filters[k] = tagfilter.For(r.filterOf(g), repository)
		}
		return filters[k]
	}
	var more []string
	lacks := map[string][]string{} // by group
	for _, ref := range r.images {
		if !r.rule.Repository(ref.Repository) {
			continue
		}
		sends := r.rule.Tag(ref.Tag)
		atSource := !slices.ContainsFunc(sources, func(g view.Group) bool {
			selects := filterAt(g, ref.Repository)
			return selects != nil && !selects(ref.Tag)
		})
		extra := !sends && len(reached) == 0
		for _, g := range reached {
			switch selects := filterAt(g, ref.Repository); {
			case selects == nil:
				extra = extra || !sends
			case !catalog.IsRelease(ref.Tag): // it follows its image
			case selects(ref.Tag):
				extra = extra || !slices.ContainsFunc(r.rules, func(x harborRule) bool {
					return x.reaches(g) && x.Repository(ref.Repository) && x.Tag(ref.Tag)
				})
			case sends && atSource:
				lacks[g.Group] = append(lacks[g.Group], ref.String())
			}
		}
		if extra {
			more = append(more, ref.String())
		}
	}
	r.noteList("fanout would also deliver %s", more)
	r.unseen = r.unseen || len(lacks) > 0
	for _, g := range reached {
		r.noteList("nobody would deliver %s to %s, whose subscribe.tags does not select it: "+
			"change that at all agents there, and restart them", lacks[g.Group], g.Group)
	}
}

// leaves reports whether a rule sends from a group.
func (x harborRule) leaves(g view.Group) bool {
	return slices.ContainsFunc(g.Members, func(m view.Member) bool { return slices.Contains(x.from, m.Site) })
}
