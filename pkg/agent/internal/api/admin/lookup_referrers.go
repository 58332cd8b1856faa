package admin

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// This file reads what is attached to an image in this site's registry. That can be referrers (manifests that
// refer to the image, such as signatures and SBOMs), and signatures that cosign stores under tags derived from
// the image's digest.
//
// The registry need not have the image itself. Behind a load balancer, the signature can arrive before the
// image.

// maxTagProbes is the number of tags up to which a request for each tag is cheaper than listing all tags of a
// large repository.
const maxTagProbes = 24

// lookUpReferrers answers another member's read-only request for what is attached to an image. req.Look is the
// ref. req.Subjects, which must not be empty, are the digests of the manifests whose referrers and signature
// tags are wanted. The first is the image itself.
func (s *PublishHandlers) lookUpReferrers(
	ctx context.Context, req *adminv1.PublishRequest,
) (*adminv1.PublishResponse, error) {
	ref, err := overview.ParseRef(req.GetLook())
	if err != nil {
		return nil, err
	}

	subjects := req.GetSubjects()
	const maxSubjects = registry.MaxClosureManifests + catalog.MaxReferrers
	isInvalid := func(digest string) bool { return !registry.ValidDigest(digest) }
	if slices.ContainsFunc(subjects, isInvalid) || len(subjects) > maxSubjects {
		// The code must not be InvalidArgument. An older agent returns that code, and the caller would skip
		// this member as too old.
		return nil, status.Error(codes.FailedPrecondition, "subjects must be the digests of one image and its referrers")
	}

	emptyResp := &adminv1.PublishResponse{Ref: ref.String(), Subjects: subjects, Done: true}
	if s.Registry == nil {
		return emptyResp, nil // A witness has no registry.
	}
	resp, err := s.readReferrers(ctx, ref, subjects)

	// Report that nothing is attached if the repository is closed. A closed repository can't have content in
	// this registry, for example because it is in a proxy-cache project.
	if local.IsClosed(err) {
		return emptyResp, nil
	}
	return resp, s.Explainer.CallerError(ctx, ref, err)
}

// readReferrers returns the referrers and the unpublished signature tags that this registry has for the given
// subjects, and for the child manifests of the image. The first subject is the image.
func (s *PublishHandlers) readReferrers(
	ctx context.Context, ref catalog.Ref, subjects []string,
) (*adminv1.PublishResponse, error) {
	image := subjects[0]
	children, err := s.readChildManifests(ctx, ref.Repository, image)
	if err != nil {
		return nil, err
	}
	subjects = unionDigests(subjects, children)

	var manifests []registry.Manifest
	for _, digest := range subjects {
		manifests = append(manifests, registry.Manifest{Digest: digest})
	}

	// A record has room for a limited number of referrers. Those that it already has need no more room.
	known := s.recordedReferrers(ref, image)
	room := s.Publisher.ReferrersLeft(ref, image)

	// If a tag has failed repeatedly, FindReferrers leaves out the referrers that the registry fails to serve. A
	// command has no earlier attempts and must get that failure, so pass only the repository.
	withoutTag := catalog.Ref{Repository: ref.Repository}
	result, err := s.Publisher.FindReferrers(ctx, withoutTag, manifests, known, room)
	if err != nil {
		return nil, err
	}

	resp := &adminv1.PublishResponse{Ref: ref.String(), Referrers: result.Found, Done: true}
	if !result.LeftOut.IsEmpty() {
		resp.Message = result.LeftOut.Error() // It describes the referrers that could not be included.
	}
	resp.Subjects = unionDigests(subjects, digestsOf(result.Found))
	resp.SignatureTags, err = s.findSignatureTags(ctx, ref.Repository, resp.GetSubjects())
	return resp, err
}

// recordedReferrers returns the referrers that the record of ref has for one of its images.
func (s *PublishHandlers) recordedReferrers(ref catalog.Ref, image string) (referrers []*catalogv1.Descriptor) {
	record, _ := s.Desired.Record(ref)
	for _, t := range catalog.Content(record) {
		if t.Descriptor.GetDigest() == image {
			referrers = t.Referrers
		}
	}
	return referrers
}

// readChildManifests returns the digests of all manifests below an image index, such as those of its
// platforms. It skips the indexes that this site does not have or may not pull.
func (s *PublishHandlers) readChildManifests(ctx context.Context, repo, image string) (children []string, err error) {
	unread := []string{image}
	for len(unread) > 0 && len(children) < registry.MaxClosureManifests {
		digest := unread[0]
		unread = unread[1:]

		m, err := s.Content.ReadManifest(ctx, repo, digest)
		if errors.Is(err, transfer.ErrNotFound) || errors.Is(err, registry.ErrPullRule) {
			continue // The site that has published the image reports its child manifests.
		}
		if err != nil {
			return nil, err
		}

		parsed, err := registry.ParseManifest(registry.Manifest(m))
		if err != nil {
			return nil, err
		}
		for _, child := range parsed.Children {
			children = append(children, child.GetDigest())
			if desired.IsIndex(child) {
				unread = append(unread, child.GetDigest())
			}
		}
	}
	return children, nil
}

// findSignatureTags returns the unpublished cosign tags of the given manifests. A signature can be signed itself,
// so the search repeats with the manifests that it has found, until it finds no more.
func (s *PublishHandlers) findSignatureTags(ctx context.Context, repo string, subjects []string) ([]string, error) {
	var unpublished []string
	var searched []string
	for len(subjects) > 0 {
		searched = unionDigests(searched, subjects)
		tags, signatures, err := s.readSignaturesOf(ctx, repo, subjects)
		if err != nil {
			return nil, err
		}

		unpublished = append(unpublished, tags...)
		subjects = slices.DeleteFunc(signatures, func(digest string) bool { return slices.Contains(searched, digest) })
	}
	return unpublished, nil
}

// readSignaturesOf reads the cosign tags of the given manifests concurrently. It returns the tags that are not
// published yet, and the digests of all signatures that the registry serves, published or not.
func (s *PublishHandlers) readSignaturesOf(
	ctx context.Context, repo string, subjects []string,
) (unpublishedTags, signatures []string, err error) {
	tags, err := s.possibleSignatureTags(ctx, repo, subjects)
	if err != nil {
		return nil, nil, err
	}

	digests := make([]string, len(tags))
	isNew := make([]bool, len(tags))
	err = wait.Each(ctx, len(tags), func(ctx context.Context, i int) (err error) {
		digests[i], isNew[i], err = s.readSignatureTag(ctx, catalog.Ref{Repository: repo, Tag: tags[i]})
		return err
	})
	if err != nil {
		return nil, nil, err
	}

	for i, tag := range tags {
		if isNew[i] {
			unpublishedTags = append(unpublishedTags, tag)
		}
		if digests[i] != "" {
			signatures = append(signatures, digests[i])
		}
	}
	return unpublishedTags, signatures, nil
}

// possibleSignatureTags returns the cosign tags that this registry may have for the given manifests. If there
// are many candidates, it lists the repository and returns only the tags that exist.
func (s *PublishHandlers) possibleSignatureTags(ctx context.Context, repo string, subjects []string) ([]string, error) {
	var tags []string
	for _, digest := range subjects {
		for _, tag := range catalog.SignatureTags(digest) {
			isCosignTag := catalog.SignedDigest(tag) != ""
			if isCosignTag && s.Desired.Publishes(catalog.Ref{Repository: repo, Tag: tag}) {
				tags = append(tags, tag)
			}
		}
	}
	if len(tags) <= maxTagProbes {
		return tags, nil
	}

	listed := map[string]bool{}
	for tag, err := range s.Registry.Tags(ctx, repo) {
		if errors.Is(err, registry.ErrNotFound) {
			break
		}
		if err != nil {
			return nil, err
		}
		listed[tag] = true
	}
	return slices.DeleteFunc(tags, func(tag string) bool { return !listed[tag] }), nil
}

// readSignatureTag returns the digest that this registry serves under a tag, and whether the tag still has to
// be published.
func (s *PublishHandlers) readSignatureTag(ctx context.Context, ref catalog.Ref) (digest string, isNew bool, err error) {
	digest, err = s.Registry.Observe(ctx, ref)
	if errors.Is(err, registry.ErrPullRule) {
		return "", true, nil // The tag exists. A publish will explain why the registry refuses to serve it.
	}
	if err != nil {
		return "", false, err
	}
	if s.Publisher.Announced.Expects(queue.KeyOf(ref), digest) {
		return digest, true, nil // A push is about to appear in the registry, and a publish waits for it.
	}

	_, rec := s.Desired.Record(ref)
	isPublished := catalog.TagDigest(rec) == digest && !catalog.Expired(rec)
	if digest == "" || isPublished {
		return digest, false, nil
	}

	// The registry differs from the catalog. The tag is new unless the registry is merely behind the catalog.
	currentDigest, verdict, err := s.observeAndMerge(ctx, ref)
	if err != nil {
		return "", false, err
	}
	isBehind := verdict.Action == reconcile.Deliver || verdict.Action == reconcile.Remove
	return currentDigest, currentDigest != "" && !isBehind, nil
}

// unionDigests returns a new list with the digests of first, followed by those of more that are not in the
// list yet.
func unionDigests(first, more []string) []string {
	all := slices.Clone(first)
	for _, digest := range more {
		if !slices.Contains(all, digest) {
			all = append(all, digest)
		}
	}
	return all
}

// digestsOf returns the digests of the descriptors, in the same order.
func digestsOf(list []*catalogv1.Descriptor) (digests []string) {
	for _, d := range list {
		digests = append(digests, d.GetDigest())
	}
	return digests
}
