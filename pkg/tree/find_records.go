package tree

import (
	"bytes"
	"context"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

const (
	// maxFoundRecords limits the records that a search for a digest returns.
	maxFoundRecords = 4
	// maxSearchedImages limits the images in whose manifests such a search looks for the digest. The limit
	// does not apply to the digest of an image itself, which is in its record.
	maxSearchedImages = 1000
)

// FindRecords looks up a tag or a digest in a repository. For a tag, it returns the tag's record. For a
// digest, it returns a few records whose images for this group probably contain a manifest or a blob with that
// digest.
//
// A partial catalog has only the records of the tags that its group keeps. Such a group therefore asks a
// parent, and verifies the signatures of the answer.
func (n *Node) FindRecords(ctx context.Context, repository, reference string) ([]*catalogv1.Record, error) {
	snap := n.Catalog()
	if snap.Partial() == nil {
		return n.searchRecords(snap, n.cfg.Group, repository, reference), nil
	}

	req := &treev1.FindRecordsRequest{
		Group:      n.cfg.Group,
		Site:       n.cfg.Site,
		Epoch:      snap.Position().GetEpoch(),
		Revision:   snap.Position().GetRevision(),
		Repository: repository,
		Reference:  reference,
	}
	return known.Ask(ctx, n.Above().InOrder(), func(ctx context.Context, addr string) ([]*catalogv1.Record, error) {
		return n.findRecordsAt(ctx, addr, req)
	})
}

// findRecordsAt sends a search to the agent at addr, and checks the records in its answer.
func (n *Node) findRecordsAt(
	ctx context.Context, addr string, req *treev1.FindRecordsRequest,
) ([]*catalogv1.Record, error) {
	conn, err := n.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	resp, err := treev1.NewTreeServiceClient(conn).FindRecords(ctx, req)
	if err != nil {
		return nil, err
	}

	records := firstRecords(resp.GetRecords(), maxFoundRecords)
	for _, rec := range records {
		// A search for a digest may find a record of any tag.
		matchesReference := rec.GetTag() == req.GetReference() || catalog.ValidDigest(req.GetReference())
		if rec.GetRepository() != req.GetRepository() || !matchesReference {
			return nil, message.Errorf("the record of another image")
		}
		if err := n.CheckRecord(rec); err != nil {
			return nil, err
		}
	}
	return records, nil
}

// firstRecords returns at most limit records from the start of a list.
func firstRecords(records []*catalogv1.Record, limit int) []*catalogv1.Record {
	return records[:min(len(records), limit)]
}

// FindRecords implements the tree service. It answers Node.FindRecords of a site below with signed records. It
// returns none unless the caller's group, or a group below it, subscribes to the repository.
func (s *service) FindRecords(
	ctx context.Context, req *treev1.FindRecordsRequest,
) (*treev1.FindRecordsResponse, error) {
	n := s.node
	snap := n.Catalog()
	if !message.ValidText(req.GetGroup(), req.GetSite(), req.GetEpoch(), req.GetRepository(), req.GetReference()) {
		return nil, toStatus(message.Errorf("a search for records"))
	}

	// A reference of the form TAG@DIGEST asks for the referrers of a former image, one that the tag pointed to
	// earlier.
	if tag, digest, isFormer := strings.Cut(req.GetReference(), "@"); isFormer {
		image := formerImage{ref: catalog.Ref{Repository: req.GetRepository(), Tag: tag}, digest: digest}
		answer, err := n.answerFormer(ctx, req, image)
		if err != nil {
			return nil, toStatus(err)
		}
		return &treev1.FindRecordsResponse{Records: []*catalogv1.Record{answer}}, nil
	}

	demand, err := n.demandOfCaller(ctx, snap, req)
	if err != nil {
		return nil, toStatus(err)
	}
	// Only a catalog with all records can answer. It must not be partial, or still be receiving older records
	// in a resync.
	isComplete := snap.Partial() == nil && snap.Resyncing() == ""
	if !isComplete || snap.Position().GetRevision() < req.GetRevision() {
		return nil, toStatus(refused("%s does not have revision %d yet", n.cfg.Site, req.GetRevision()))
	}

	var records []*catalogv1.Record
	if catalog.MatchScope(demand, req.GetRepository()) {
		for _, rec := range n.searchRecords(snap, req.GetGroup(), req.GetRepository(), req.GetReference()) {
			// Within removes the names of the groups that are not the caller's group or below it.
			records = append(records, catalog.Within(rec, req.GetGroup()))
		}
	}
	return &treev1.FindRecordsResponse{Records: n.trust.signRecords(records, req.GetGroup(), snap)}, nil
}

// searchRecords does the search of FindRecords for a group, in a catalog that has all records.
func (n *Node) searchRecords(
	snap *catalog.Snapshot, group, repository, reference string,
) (found []*catalogv1.Record) {
	if !catalog.ValidDigest(reference) {
		if rec, ok := snap.Get(catalog.Ref{Repository: repository, Tag: reference}); ok {
			found = append(found, rec)
		}
		return found
	}

	// First look for images that have the digest themselves. Project returns a record as it applies to the
	// group, since a rollout may give groups different images for one tag.
	var others []*catalogv1.Record
	for rec := range snap.Repository(repository) {
		switch projected := catalog.Project(rec, group); {
		case projected.GetDeleted(), catalog.Optional(projected):
			// The tag is deleted or has expired.
		case projected.GetTarget().GetDigest() == reference:
			found = append(found, rec)
		default:
			others = append(others, rec)
		}
	}
	if len(found) > 0 || n.cfg.Manifests == nil {
		return firstRecords(found, maxFoundRecords)
	}
	return n.searchManifests(others, group, reference)
}

// searchManifests returns the candidates whose manifests for a group mention a digest. It sorts the candidates, and
// searches the newest first.
func (n *Node) searchManifests(candidates []*catalogv1.Record, group, digest string) (found []*catalogv1.Record) {
	// Whoever gets the records parses their manifests, so a search in the text is exact enough.
	mentionsDigest := func(m *transferv1.Manifest) bool {
		return m.GetDigest() == digest || bytes.Contains(m.GetContent(), []byte(digest))
	}
	slices.SortFunc(candidates, catalog.CompareAge)
	for _, rec := range firstRecords(candidates, maxSearchedImages) {
		if len(found) >= maxFoundRecords {
			break
		}
		manifests := n.cfg.Manifests.Closure(catalog.Project(rec, group))
		if slices.ContainsFunc(manifests, mentionsDigest) {
			found = append(found, rec)
		}
	}
	return found
}
