package main

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// parseRef parses a ref as people paste it. The default tag is "latest". An error is a usage error.
func parseRef(text string) (string, error) {
	ref, tagged, err := parseRefWithoutDefault(text)
	if err != nil || tagged {
		return ref, err
	}
	return ref + ":latest", nil
}

// parseRefWithoutDefault is parseRef without a default tag. What only the agent can tell stays: whether the first part of a name
// is a host, which tag has a digest, and which project a page of Harbor is about.
func parseRefWithoutDefault(text string) (ref string, tagged bool, err error) {
	name := pasted.Parse(text)
	tagged = name.Tag != "" || name.Digest != ""
	if name.Digest != "" && !registry.ValidDigest(name.Digest) {
		err = fmt.Errorf("%q: %q is not a digest (sha256: and 64 hexadecimal digits)", text, name.Digest)
	} else if whole := name.Whole(); whole != "" || name.Digest == "" {
		_, _, err = registry.ParseRef(pasted.Join(whole, name.Tag, ""))
	}
	if err != nil {
		return "", false, &advice.Problem{
			What:  err.Error(),
			Hint:  "Write REPOSITORY:TAG, such as team/app:1.4.",
			Usage: true,
			Err:   err,
		}
	}
	return name.String(), tagged || name.Page, nil
}

// hasTagAndDigest reports whether a ref has the form REPOSITORY:TAG@DIGEST.
func hasTagAndDigest(ref string) bool {
	p := pasted.Parse(ref)
	return p.Tag != "" && p.Digest != ""
}

// displayWhere shows a ref at every site. Without a tag, it shows the tags of the repository.
func (a *app) displayWhere(ctx context.Context, c *client.Client, req *adminv1.WhereRequest, tagged bool, show func(document) error) error {
	ref := req.GetRef()
	watch := req.GetWatch()
	if tagged {
		discoverPushes(ctx, c, ref) // it may have only a digest
	} else if req.GetGroup() == "" { // otherwise the agent chooses a tag, because the list of tags counts all sites
		tags := tagsOf(ctx, c, ref)
		hasLatest := slices.ContainsFunc(tags, func(x view.Image) bool { return x.Ref == ref+":latest" })
		switch {
		case len(tags) > 1 && !watch && (a.flags.output == "table" || !hasLatest):
			return show(view.Where{SchemaVersion: view.SchemaVersion, Ref: ref, Sites: []view.Site{}, Tags: tags})
		case len(tags) > 0 && !hasLatest:
			req.Ref = tags[0].Ref
		default:
			req.Ref = ref + ":latest"
		}
		if len(tags) > 1 && !watch {
			showWithoutTags := show
			show = func(doc document) error {
				w, _ := doc.(view.Where)
				w.Tags = tags
				return showWithoutTags(w)
			}
		}
	}
	return client.Each(ctx, silenceLimit(watch), c.Where, req, func(r *adminv1.WhereResponse) error {
		if err := show(view.WhereOf(r)); err != nil {
			return err
		}
		return partialAnswerError(watch, r.GetNoRoot())
	})
}

// discoverPushes lets headquarters look for new pushes to the repository of a name with a digest or without a tag: the
// agent can't tell before which tag is meant, or whether it has the digest.
func discoverPushes(ctx context.Context, c *client.Client, ref string) {
	if p := pasted.Parse(ref); (p.Tag == "" || p.Digest != "") && !p.Page && p.Whole() != "" {
		tagsOf(ctx, c, p.Whole())
	}
}

// tagsOf returns the images of a repository, the newest first. If they can't be listed, it returns none: the question
// about "latest" then says why.
func tagsOf(ctx context.Context, c *client.Client, repository string) []view.Image {
	doc, err := listImages(ctx, c, &adminv1.ImagesRequest{Repository: repository})
	if err != nil {
		return nil
	}
	doc.Sort()
	return doc.Images
}

func listImages(ctx context.Context, c *client.Client, req *adminv1.ImagesRequest, opts ...grpc.CallOption) (view.Images, error) {
	call := func(
		ctx context.Context, req *adminv1.ImagesRequest, _ ...grpc.CallOption,
	) (grpc.ServerStreamingClient[adminv1.ImagesResponse], error) {
		return c.Images(ctx, req, opts...)
	}
	doc := view.Images{SchemaVersion: view.SchemaVersion, Images: []view.Image{}}
	err := client.Each(ctx, client.Silence, call, req, func(r *adminv1.ImagesResponse) error {
		doc.Images = append(doc.Images, view.ImageOf(r))
		return nil
	})
	return doc, err
}
