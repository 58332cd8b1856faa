package rollout

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/placeholder"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the values for the placeholders of a check that runs during a wave, such as ${version}.

// fillPlaceholders returns a copy of a check with values in place of its placeholders.
func fillPlaceholders(check *catalogv1.Check, values placeholder.Values) (filled *catalogv1.Check, err error) {
	filled = proto.CloneOf(check)
	filled.Url, err = values.FillURL(check.GetUrl())
	if err != nil {
		return nil, err
	}
	filled.Query, err = values.FillQuery(check.GetQuery())
	return filled, err
}

// placeholderValues returns the values of the placeholders in the current wave of a rollout. The groups are those
// that serve the release, so that the others do not dilute the result of a query.
func (c *Controller) placeholderValues(snap *catalog.Snapshot, r *catalogv1.Rollout) placeholder.Values {
	values := placeholder.Values{Version: versionOf(r, r.GetItems()[0])}
	for _, g := range running.ServingGroups(r) {
		values.Groups = append(values.Groups, g.GetGroup())
		if values.PreviousVersion == "" {
			values.PreviousVersion = c.previousVersion(snap, r, g)
		}
	}
	return values
}

// versionOf returns the version of a rollout's release file, or else the tag from which an item was promoted.
func versionOf(r *catalogv1.Rollout, item *catalogv1.RolloutItem) string {
	return cmp.Or(r.GetRelease().GetVersion(), item.GetSourceTag(), item.GetTag())
}

// previousVersion returns the version that a rollout's first ref has replaced in a group, or "" if that is not known.
func (c *Controller) previousVersion(snap *catalog.Snapshot, r *catalogv1.Rollout, g *catalogv1.RolloutGroup) string {
	item := r.GetItems()[0]
	replaced := replacedByItem(r, g, 0, c.promoted.related(snap, r, item))
	if replaced == "" {
		return ""
	}

	for _, earlier := range slices.Backward(snap.Rollouts()) {
		if earlier.GetUndone() != nil {
			continue
		}
		for _, it := range slices.Concat(earlier.GetItems(), earlier.GetUnchanged()) {
			if it.GetRepository() == item.GetRepository() && it.GetTarget().GetDigest() == replaced {
				return versionOf(earlier, it)
			}
		}
	}

	// That rollout has gone to the archive, or the image was only pushed. Use its other tag, if it has exactly one.
	var tags []string
	for rec := range snap.Repository(item.GetSourceRepository()) {
		if rec.GetTag() != item.GetTag() && catalog.ShownBy(rec, c.Group) == replaced {
			tags = append(tags, rec.GetTag())
		}
	}
	if len(tags) != 1 {
		return ""
	}
	return tags[0]
}
