package tree

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// A former image is an image that a tag had earlier. A site may have to fetch such an image again, for example
// if it loses the tag during a freeze. It then also needs the image's referrers, such as signatures. But the
// history of a record has only the digests of former images. So the site asks headquarters, by calling the RPC
// FindRecords with the reference TAG@DIGEST.
//
// The answer has the form of a signed tombstone (the record of a deleted ref). It has TAG@DIGEST as its tag,
// and lists the referrers. No catalog accepts such a tag, so the answer can't be mistaken for a change. An
// older agent finds no record for the reference.
//
// The question travels up from parent to parent (describeFormer). The member of headquarters that gets it asks
// the other members (describeFormerInGroup), and each looks into its own registry (describeFormerHere).

// formerReferrersTimeout limits how long headquarters waits for the registry of one member.
const formerReferrersTimeout = 20 * time.Second

// formerImage is an image that a tag had earlier.
type formerImage struct {
	ref    catalog.Ref
	digest string
}

// reference returns the reference TAG@DIGEST, with which FindRecords is asked for the image.
func (f formerImage) reference() string { return f.ref.Tag + "@" + f.digest }

// isIn reports whether the catalog lists the image as a current or an earlier image of the tag.
func (f formerImage) isIn(snap *catalog.Snapshot) bool {
	current, _ := snap.Get(f.ref)
	records := append(snap.FormerRecords(f.ref), current)
	return slices.ContainsFunc(records, func(rec *catalogv1.Record) bool { return recordHasImage(rec, f.digest) })
}

// recordHasImage reports whether a digest is one of the current, staged or earlier images of a record.
func recordHasImage(rec *catalogv1.Record, digest string) bool {
	// Project makes one image of the record the target, and puts all others into the history. The group only
	// selects the target, so it does not matter here.
	const anyGroup = ""
	projected := catalog.Project(rec, anyGroup)
	return projected.GetTarget().GetDigest() == digest || slices.Contains(projected.GetHistory(), digest)
}

// FormerReferrers returns the referrers that the registries of headquarters have for an earlier image of a
// tag. It fails if none of these registries has the image. The signature of the answer is verified.
func (n *Node) FormerReferrers(ctx context.Context, ref catalog.Ref, digest string) ([]*catalogv1.Descriptor, error) {
	answer, err := n.describeFormer(ctx, formerImage{ref, digest})
	if err != nil {
		return nil, err
	}
	if err := n.CheckRecord(answer); err != nil {
		return nil, err
	}
	return answer.GetReferrers(), nil
}

// answerFormer answers a call of FindRecords for a former image. A member of this group gets the referrers in
// this site's registry. A site of a group below gets the answer of headquarters.
func (n *Node) answerFormer(
	ctx context.Context, req *treev1.FindRecordsRequest, image formerImage,
) (*catalogv1.Record, error) {
	if !catalog.ValidDigest(image.digest) {
		// message.Errorf returns an error for a malformed message, and takes a description of that message.
		return nil, message.Errorf("a search for a former image")
	}

	if req.GetGroup() == n.cfg.Group {
		if err := n.cfg.AuthorizePeer(ctx, req.GetGroup(), req.GetSite()); err != nil {
			return nil, refused("%v", err)
		}
		return n.describeFormerHere(ctx, image)
	}

	// The demand is the set of repositories that the caller's group subscribes to and is granted.
	demand, err := n.demandOfCaller(ctx, n.Catalog(), req)
	if err != nil {
		return nil, err
	}
	if !catalog.MatchScope(demand, image.ref.Repository) {
		return nil, refused("%s is not in the scope of %s", image.ref, req.GetGroup())
	}
	return n.describeFormer(ctx, image)
}

// describeFormer returns the answer of headquarters for a former image. Below headquarters, it asks the
// parents. At headquarters, it asks the members, and signs the answer if records are signed.
func (n *Node) describeFormer(ctx context.Context, image formerImage) (*catalogv1.Record, error) {
	if !n.cfg.isHeadquarters() {
		return n.askParentsForFormer(ctx, image)
	}

	snap := n.Catalog()
	signer := n.trust.signingKey(snap)
	answer, err := n.describeFormerInGroup(ctx, image)
	if err != nil {
		return nil, err
	}

	if signer != nil {
		signature := signer.SignRecord(answer, snap.Position().GetEpoch())
		return catalog.WithSignature(answer, signature), nil
	}
	// This member can't sign. That is an error if the fabric has a list of signing keys, because the caller
	// then accepts only signed answers.
	if signingKeys, _ := n.trust.keysAndNewest(); signingKeys != nil {
		return nil, refused("%s has no signing key", n.cfg.Site)
	}
	return answer, nil
}

// askParentsForFormer passes the question for a former image on to the known addresses of the groups above.
func (n *Node) askParentsForFormer(ctx context.Context, image formerImage) (*catalogv1.Record, error) {
	// The timeout is doubled, so that it outlasts the time for which headquarters waits for its members.
	ctx, cancel := context.WithTimeout(ctx, 2*formerReferrersTimeout)
	defer cancel()
	return known.Ask(ctx, n.Above().InOrder(), func(ctx context.Context, addr string) (*catalogv1.Record, error) {
		return n.askForFormer(ctx, addr, image)
	})
}

// describeFormerInGroup asks all members of this group that have a registry, and merges the referrers in their
// answers, because a single registry may have missed a referrer. It fails if no member has the image.
func (n *Node) describeFormerInGroup(ctx context.Context, image formerImage) (*catalogv1.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, formerReferrersTimeout)
	defer cancel()

	// Index 0 is for this member's own answer.
	others := n.Roster().Members
	answers := make([]*catalogv1.Record, len(others)+1)
	errs := make([]error, len(others)+1)
	var calls sync.WaitGroup
	for i, member := range others {
		calls.Go(func() { answers[i+1], errs[i+1] = n.askForFormer(ctx, member.Addr, image) })
	}
	answers[0], errs[0] = n.describeFormerHere(ctx, image)
	calls.Wait()

	answers = slices.DeleteFunc(answers, func(answer *catalogv1.Record) bool { return answer == nil })
	if len(answers) == 0 {
		return nil, errors.Join(errs...)
	}

	// The answers all describe the same image, so any of them can carry the result.
	merged := answers[0]
	merged.Referrers = distinctReferrers(answers)
	return merged, nil
}

// distinctReferrers returns the referrers of all answers, each one once, sorted by digest.
func distinctReferrers(answers []*catalogv1.Record) []*catalogv1.Descriptor {
	var all []*catalogv1.Descriptor
	for _, answer := range answers {
		all = append(all, answer.GetReferrers()...)
	}
	slices.SortFunc(all, func(x, y *catalogv1.Descriptor) int {
		return strings.Compare(x.GetDigest(), y.GetDigest())
	})
	return slices.CompactFunc(all, func(x, y *catalogv1.Descriptor) bool {
		return x.GetDigest() == y.GetDigest()
	})
}

// describeFormerHere returns an unsigned answer with the referrers that this site's registry has for a former
// image.
func (n *Node) describeFormerHere(ctx context.Context, image formerImage) (*catalogv1.Record, error) {
	snap := n.Catalog()
	if n.cfg.Referrers == nil || !image.isIn(snap) {
		return nil, fmt.Errorf("%s does not know %s as an image of %s", n.cfg.Site, image.digest, image.ref)
	}
	referrers, err := n.cfg.Referrers(ctx, image.ref, image.digest)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", n.cfg.Site, err)
	}

	return &catalogv1.Record{
		Repository: image.ref.Repository,
		Tag:        image.reference(),
		Revision:   snap.Position().GetRevision(),
		Deleted:    true, // the answer has the form of a tombstone
		Target:     &catalogv1.Descriptor{Digest: image.digest},
		Referrers:  referrers,
	}, nil
}

// askForFormer calls FindRecords for a former image at one parent or member, and returns its answer.
func (n *Node) askForFormer(ctx context.Context, addr string, image formerImage) (*catalogv1.Record, error) {
	conn, err := n.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}

	resp, err := treev1.NewTreeServiceClient(conn).FindRecords(ctx, &treev1.FindRecordsRequest{
		Group:      n.cfg.Group,
		Site:       n.cfg.Site,
		Epoch:      n.Catalog().Position().GetEpoch(),
		Repository: image.ref.Repository,
		Reference:  image.reference(),
	})
	if err != nil {
		return nil, err
	}

	if len(resp.GetRecords()) == 0 {
		return nil, errors.New("that agent is too old to list the referrers of a former image: upgrade it")
	}
	answer := resp.GetRecords()[0]
	if answer.GetRepository() != image.ref.Repository || answer.GetTag() != image.reference() {
		return nil, message.Errorf("the record of another image")
	}
	return answer, nil
}
