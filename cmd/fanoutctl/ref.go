package main

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// parseRef parses a ref in any form that people paste, such as with the host of a registry or as the address
// of a Harbor page. The default tag is "latest". Every error that it returns is a usage error.
func parseRef(text string) (string, error) {
	ref, namesImage, err := parseRefWithoutDefault(text)
	if err != nil {
		return "", err
	}
	if namesImage {
		return ref, nil
	}
	return ref + ":latest", nil
}

// parseRefWithoutDefault is like parseRef, but adds no default tag. namesImage reports whether the text needs
// none: it has a tag or a digest, or is the address of a Harbor page.
//
// Some questions are left for the agent to resolve: whether the first part of the name is a host, which tag
// has a given digest, and which project a Harbor page belongs to.
func parseRefWithoutDefault(text string) (ref string, namesImage bool, _ error) {
	name := pasted.Parse(text)
	if err := checkPastedName(text, name); err != nil {
		return "", false, &advice.Error{
			What:  err.Error(),
			Hint:  "Write REPOSITORY:TAG, such as team/app:1.4.",
			Usage: true,
			Err:   err,
		}
	}

	namesImage = name.Tag != "" || name.Digest != "" || name.IsHarborPage
	return name.String(), namesImage, nil
}

// checkPastedName validates the digest, the repository and the tag of name, which was parsed from text.
func checkPastedName(text string, name pasted.Name) error {
	if name.Digest != "" {
		if !registry.ValidDigest(name.Digest) {
			return fmt.Errorf("%q: %q is not a digest (sha256: and 64 hexadecimal digits)", text, name.Digest)
		}
		if name.FullRepository() == "" {
			return nil // A digest needs no repository.
		}
	}
	_, _, err := registry.ParseRef(pasted.Join(name.FullRepository(), name.Tag, "" /* digest */))
	return err
}

// hasTagAndDigest reports whether a ref has the form REPOSITORY:TAG@DIGEST.
func hasTagAndDigest(ref string) bool {
	p := pasted.Parse(ref)
	return p.Tag != "" && p.Digest != ""
}

// discoverPushes makes headquarters look for new pushes to the repository of ref. That is needed only if ref
// has a digest or lacks a tag, because the agent resolves such a ref from the pushes that it has seen.
func discoverPushes(ctx context.Context, c *client.Client, ref string) {
	name := pasted.Parse(ref)
	if name.IsHarborPage || name.FullRepository() == "" {
		return // Only the agent can tell the repository.
	}
	if name.Tag == "" || name.Digest != "" {
		// Listing the tags triggers the search. The list itself is not needed.
		tagsOf(ctx, c, name.FullRepository())
	}
}

// tagsOf returns the images of a repository, the newest first. It returns nil if they can't be listed, and
// leaves it to the command's next request to report the reason.
func tagsOf(ctx context.Context, c *client.Client, repository string) []view.Image {
	doc, err := listImages(ctx, c, &adminv1.ImagesRequest{Repository: repository})
	if err != nil {
		return nil
	}
	doc.Sort()
	return doc.Images
}

// listImages collects the images that the agent streams for a request into one document.
func listImages(ctx context.Context, c *client.Client, req *adminv1.ImagesRequest, opts ...grpc.CallOption) (view.Images, error) {
	// client.ReceiveEach takes no call options, so this wrapper adds them.
	call := func(
		ctx context.Context, req *adminv1.ImagesRequest, _ ...grpc.CallOption,
	) (grpc.ServerStreamingClient[adminv1.ImagesResponse], error) {
		return c.Images(ctx, req, opts...)
	}

	doc := view.Images{SchemaVersion: view.SchemaVersion, Images: []view.Image{}}
	err := client.ReceiveEach(ctx, client.ResponseTimeout, call, req, func(r *adminv1.ImagesResponse) error {
		doc.Images = append(doc.Images, view.ImageOf(r))
		return nil
	})
	return doc, err
}
