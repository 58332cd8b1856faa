package overview

import (
	"cmp"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file finds the ref that a name with a digest means.

// resolveDigest returns the repository and the tag for a name that has a digest. repository and tag are empty
// if the name lacks them. The cases are:
//
//   - The name has a tag. That tag must have the digest, except in a promotion.
//   - The request promotes to an undecided tag, which offers the digest. That tag is chosen.
//   - The request is a promotion, and the tag "latest" has or had the digest. That tag is chosen.
//   - Otherwise the one ref that has the digest is chosen. It is an error if several have it.
func (n nameResolver) resolveDigest(repository, tag, digest string) (string, string, error) {
	if tag != "" {
		if err := n.checkTagHasDigest(catalog.Ref{Repository: repository, Tag: tag}, digest); err != nil {
			return "", "", err
		}
		return repository, tag, nil
	}

	// After a restore, headquarters may lack the content. Only a record that has the image now can then describe it.
	moved, _ := n.snap.Get(catalog.Ref{Repository: repository, Tag: n.promoteAs})
	if n.use == usePromote && recovery.IsUndecided(moved) && desired.HasContent(moved, digest) {
		return repository, n.promoteAs, nil
	}

	latest, hasLatest := n.snap.Get(catalog.Ref{Repository: repository, Tag: "latest"})
	if hasLatest && n.use == usePromote && hasOrHadDigest(latest, digest) {
		return repository, "latest", nil
	}

	found := n.refsWithDigest(repository, digest)
	if len(found) == 0 {
		if repository != "" && n.use != usePromote {
			// Return the ref that a pin would have. The handler of the request then explains that the image is
			// not pinned.
			return repository, catalog.PinRef(repository, digest).Tag, nil
		}
		return "", "", status.Errorf(codes.NotFound, "no tag of %s has the digest %s now; 'fanoutctl images' lists them",
			cmp.Or(repository, "the catalog"), digests.Short(digest))
	}

	chosen, err := n.chooseRef(found, repository, digest)
	if err != nil {
		return "", "", err
	}
	ref, err := catalog.ParseRef(chosen)
	return ref.Repository, ref.Tag, err
}

// checkTagHasDigest returns an error unless a ref points to the digest that was given with it.
func (n nameResolver) checkTagHasDigest(ref catalog.Ref, digest string) error {
	if n.use == usePromote {
		return nil // the digest stays in the request, and the leader checks it
	}
	rec, ok := n.snap.Get(ref)
	if !ok {
		return status.Errorf(codes.NotFound, "%s is not in the catalog, with any digest; "+
			"to see why, run 'fanoutctl where %[1]s'", ref)
	}

	// ShownBy is the digest that this group should serve. For a deleted tag, compare with its last target.
	current := cmp.Or(catalog.ShownBy(rec, n.overview.Config.Group), rec.GetTarget().GetDigest())
	if current != digest && catalog.TagDigest(rec) != digest {
		return OtherDigestError(ref, digest, current)
	}
	return nil
}

// chooseRef returns the one of the found refs that a digest stands for. found must not be empty.
func (n nameResolver) chooseRef(found []string, repository, digest string) (string, error) {
	if len(found) == 1 {
		return found[0], nil
	}
	if repository == "" || n.promoteAs == "" {
		return "", ambiguousNameError(digests.Short(digest), found)
	}

	// All these tags name the same image, so any of them can be the source of the promotion. Take the first, unless
	// that is the tag that the promotion moves.
	if movedRef := repository + ":" + n.promoteAs; found[0] == movedRef {
		return found[1], nil
	}
	return found[0], nil
}

// refsWithDigest returns the refs that a digest may stand for. It searches the whole catalog if repository is
// empty. If both pins and ordinary tags have the digest, it returns only the pins. For a promotion it returns
// only the tags, because promoting a pin would move no tag that clusters use.
func (n nameResolver) refsWithDigest(repository, digest string) []string {
	records := n.snap.Mentioning(digest)
	if repository != "" {
		records = n.snap.Repository(repository)
	}

	var tags, pins []string
	for rec := range records {
		isSignature := catalog.SignedDigest(rec.GetTag()) != ""
		switch {
		case catalog.PinnedDigest(rec.GetTag()) == digest:
			// A pin that has ended (a tombstone) still counts for a change, so that a second unpublish does
			// not delete a tag.
			if !catalog.Tombstone(rec) || n.use == useChange {
				pins = append(pins, catalog.RefOf(rec).String())
			}
		case isSignature:
			continue // a digest never stands for the tag of a signature
		case catalog.TagDigest(rec) == digest, n.use == usePromote && hasOrHadDigest(rec, digest):
			tags = append(tags, catalog.RefOf(rec).String())
		}
	}

	prefersTags := n.use == usePromote && len(tags) > 0
	if len(pins) > 0 && !prefersTags {
		return pins
	}
	return tags
}

// OtherDigestError returns the error for a request that gives a ref with the wrong digest. named is the digest in
// the request. current is the digest that the ref points to, or "" if the tag is deleted.
func OtherDigestError(ref catalog.Ref, named, current string) error {
	return status.Errorf(codes.FailedPrecondition, "%s is not %s now, but %s; leave out the digest for that",
		ref, digests.Short(named), cmp.Or(digests.Short(current), "deleted"))
}

// hasOrHadDigest reports whether the tag of a record points to a digest in any group, is staged with it, or
// pointed to it earlier.
func hasOrHadDigest(rec *catalogv1.Record, digest string) bool {
	hasDigest := func(c catalog.Target) bool { return c.Descriptor.GetDigest() == digest }
	return slices.Contains(rec.GetHistory(), digest) || slices.ContainsFunc(catalog.Content(rec), hasDigest)
}
