package pins

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/pasted"
	"github.com/fanout-io/fanout/internal/rename"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/words"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// idsAtOnce is how many image IDs are pinned at a time. Their changes share entries of the log.
const idsAtOnce = 16

// repository is one of the catalog, under which an image ID may be known.
type repository struct {
	name  string
	whole func() map[string]string // see wholeImages
}

// PinIDs pins the images that clusters report, and sends a response for each ID. groups has the sites, whose registries
// may have other names for repositories. It returns the new pins.
//
// The host of an ID does not count. Clusters reach a registry by many names, and report the original host of an image
// that came from a mirror. The digest proves which image it is.
func (r *Request) PinIDs(
	ctx context.Context, ids []string, groups []*adminv1.TreeGroup, send func(*adminv1.PublishResponse) error,
) (added []*adminv1.PublishResponse, err error) {
	names := r.names(ctx, groups)
	results := make([]*adminv1.PublishResponse, len(ids))
	var g errgroup.Group
	g.SetLimit(idsAtOnce)
	for i, id := range ids {
		g.Go(func() error {
			results[i] = r.pinID(ctx, id, names)
			results[i].ImageId = id
			return nil
		})
	}
	_ = g.Wait() // each result has its own error
	for _, res := range results {
		if err := cmp.Or(ctx.Err(), send(res)); err != nil {
			return nil, err
		}
		if res.GetOutcome() == Pinned {
			added = append(added, res)
		}
	}
	return added, nil
}

// names returns the repositories of the catalog by each name that they have in any registry.
func (r *Request) names(ctx context.Context, groups []*adminv1.TreeGroup) map[string][]*repository {
	rules := map[string]*rename.Map{"": nil}
	for _, g := range groups {
		for _, m := range g.GetMembers() {
			if list := m.GetRegistryNames(); len(list) > 0 {
				rules[fmt.Sprint(list)] = naming.RulesAt(&treev1.SiteHealth{RegistryNames: list})
			}
		}
	}
	names := map[string][]*repository{}
	for name := range r.Node.Catalog().Repositories("**") {
		repo := &repository{name, sync.OnceValue(func() map[string]string { return r.wholeImages(ctx, name) })}
		for _, m := range rules {
			if there := m.Name(name); !slices.Contains(names[there], repo) {
				names[there] = append(names[there], repo)
			}
		}
	}
	return names
}

// pinID pins one image.
func (r *Request) pinID(ctx context.Context, id string, names map[string][]*repository) *adminv1.PublishResponse {
	name := pasted.Parse(id)
	switch {
	case registry.ValidDigest(id), registry.ValidDigest("sha256:" + id): // CRI-O leaves out the algorithm
		return &adminv1.PublishResponse{Outcome: Skipped,
			Message: "it is the node's own ID of an image; to pin that image, write REPOSITORY@sha256:…"}
	case !registry.ValidDigest(name.Digest) || name.Repository == "":
		return &adminv1.PublishResponse{Outcome: Failed, Message: "it is not an image ID; write REPOSITORY@sha256:…"}
	}
	known := slices.Concat(names[name.Whole()], names[name.Repository])
	if name.Host == "" { // Docker reports docker.io/library/nginx as nginx, also if it came from a mirror
		known = append(known, names["library/"+name.Repository]...)
	}
	for _, repo := range known {
		pin := catalog.PinRef(repo.name, name.Digest)
		if rec, _ := r.Node.Catalog().Get(pin); !catalog.IsPin(rec) {
			// A runtime may report the manifest of its platform, while the pod names the index.
			if pin = catalog.PinRef(repo.name, repo.whole()[name.Digest]); catalog.PinnedDigest(pin.Tag) == "" {
				continue
			}
		}
		res, _ := r.pinAllowed(ctx, pin)
		return res
	}
	// The catalog does not remember the image, but a registry of headquarters may have it.
	var tried []string
	for _, repo := range append(known, &repository{name: name.Whole()}, &repository{name: name.Repository}) {
		if slices.Contains(tried, repo.name) || !registry.ValidRepository(repo.name) ||
			!r.Desired.Publishes(catalog.Ref{Repository: repo.name}) {
			continue
		}
		tried = append(tried, repo.name)
		res, err := r.pinAllowed(ctx, catalog.PinRef(repo.name, name.Digest))
		// Registries refuse names that they don't have in many ways.
		unknown := repo.whole == nil && status.Code(err) != codes.Unavailable
		if err == nil || status.Code(err) != codes.NotFound && !unknown {
			return res
		}
	}
	return &adminv1.PublishResponse{Outcome: Skipped, Message: "it is foreign: headquarters does not publish this image"}
}

// pinAllowed pins a digest if the caller's roles allow it. The response describes the error too.
func (r *Request) pinAllowed(ctx context.Context, pin catalog.Ref) (*adminv1.PublishResponse, error) {
	res := &adminv1.PublishResponse{Ref: pin.String(), Digest: catalog.PinnedDigest(pin.Tag)}
	err := guard.Allow(ctx, access.Action{Verb: access.Publish, Repositories: []string{pin.Repository}})
	if err == nil {
		rec, outcome, perr := r.Pin(ctx, pin)
		res.Outcome, res.Revision, res.PinnedUntil, res.Message = outcome, rec.GetRevision(), catalog.PinnedUntil(rec), r.Note(rec)
		err = perr
	}
	if err != nil {
		res.Outcome, res.Message = Failed, words.CallError(err)
	}
	return res, err
}
