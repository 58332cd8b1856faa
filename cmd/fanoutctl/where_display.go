package main

import (
	"context"
	"slices"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// displayWhere runs the "where" command: it calls display with the state of a ref at every site. tagged is false
// if the request names only a repository.
func (a *app) displayWhere(
	ctx context.Context, c *client.Client, req *adminv1.WhereRequest, tagged bool, display func(document) error,
) error {
	if tagged {
		// A ref with a digest may refer to a push that headquarters has not seen yet.
		discoverPushes(ctx, c, req.GetRef())
		return displaySitesOfRef(ctx, c, req, nil /* tags */, display)
	}
	if req.GetGroup() != "" {
		// With --group, the agent chooses the tag. A list of tags would be misleading, because it counts the
		// sites of all groups.
		return displaySitesOfRef(ctx, c, req, nil /* tags */, display)
	}
	return a.displayRepository(ctx, c, req, display)
}

// displayRepository runs "where" for a repository. It lists the tags if there are several. A watch, or a
// repository with at most one tag, gets the sites of one tag instead. It may change req.Ref to that tag.
func (a *app) displayRepository(
	ctx context.Context, c *client.Client, req *adminv1.WhereRequest, display func(document) error,
) error {
	repository := req.GetRef()
	latest := repository + ":latest"
	tags := tagsOf(ctx, c, repository) // The newest tag comes first.
	hasLatest := slices.ContainsFunc(tags, func(x view.Image) bool { return x.Ref == latest })

	if req.GetWatch() || len(tags) <= 1 {
		req.Ref = latest
		if len(tags) > 0 && !hasLatest {
			req.Ref = tags[0].Ref
		}
		return displaySitesOfRef(ctx, c, req, nil /* tags */, display)
	}

	// JSON and YAML output has the sites of "latest" besides the list.
	if a.flags.output != "table" && hasLatest {
		req.Ref = latest
		return displaySitesOfRef(ctx, c, req, tags, display)
	}
	return display(view.Where{SchemaVersion: view.SchemaVersion, Ref: repository, Sites: []view.Site{}, Tags: tags})
}

// displaySitesOfRef sends req, and displays each answer of the agent. It adds the list of tags, which may be nil.
func displaySitesOfRef(
	ctx context.Context, c *client.Client, req *adminv1.WhereRequest, tags []view.Image, display func(document) error,
) error {
	watch := req.GetWatch()
	return client.ReceiveEach(ctx, silenceLimit(watch), c.Where, req, func(r *adminv1.WhereResponse) error {
		doc := view.WhereOf(r)
		doc.Tags = tags
		if err := display(doc); err != nil {
			return err
		}
		// NoRoot is set if the agent's group has no leader, so that the answer covers only this agent.
		return partialAnswerError(watch, r.GetNoRoot())
	})
}
