package main

import (
	"context"
	"slices"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// displayWhere runs the "where" command: it calls display with the state of a ref at every site.
//
// If tagged is false, the request names only a repository, and the output depends on its tags:
//
//   - With --group, the agent chooses a tag.
//   - With several tags and no watch, the tags are listed. JSON and YAML add the sites of "latest", if it exists.
//   - Otherwise the sites of "latest" are displayed, or those of the newest tag if there is no "latest".
func (a *app) displayWhere(
	ctx context.Context, c *client.Client, req *adminv1.WhereRequest, tagged bool, display func(document) error,
) error {
	ref := req.GetRef()
	watch := req.GetWatch()

	if tagged {
		// A ref with a digest may refer to a push that headquarters has not seen yet.
		discoverPushes(ctx, c, ref)
	} else if req.GetGroup() == "" {
		// There is no --group, so choose the tag here. With --group the list of tags would be misleading,
		// because it counts the sites of all groups.
		tags := tagsOf(ctx, c, ref)
		hasLatest := slices.ContainsFunc(tags, func(x view.Image) bool { return x.Ref == ref+":latest" })
		listsTags := len(tags) > 1 && !watch
		// JSON and YAML output has the sites of "latest" too, if that tag exists.
		omitsSites := a.flags.output == "table" || !hasLatest

		switch {
		case listsTags && omitsSites:
			// Display only the list of tags.
			return display(view.Where{SchemaVersion: view.SchemaVersion, Ref: ref, Sites: []view.Site{}, Tags: tags})
		case len(tags) > 0 && !hasLatest:
			// There is no "latest", so use the newest tag.
			req.Ref = tags[0].Ref
		default:
			req.Ref = ref + ":latest"
		}

		// Add the list of tags to the document with the sites of "latest".
		if listsTags {
			displayWithoutTags := display
			display = func(doc document) error {
				w, _ := doc.(view.Where)
				w.Tags = tags
				return displayWithoutTags(w)
			}
		}
	}

	return client.ReceiveEach(ctx, silenceLimit(watch), c.Where, req, func(r *adminv1.WhereResponse) error {
		if err := display(view.WhereOf(r)); err != nil {
			return err
		}
		// NoRoot is set if the agent's group has no leader, so that the answer covers only this agent.
		return partialAnswerError(watch, r.GetNoRoot())
	})
}
