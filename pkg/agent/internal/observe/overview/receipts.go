package overview

// A receipt is a site's signed statement about the image that it has delivered for a ref. There are two kinds
// of requests:
//
//   - Without a nonce (AskReceipts), the site answers from its store. It leaves out the refs that it has never
//     processed, or can't confirm.
//   - With a nonce (AskServed), the site also asks its registry. It then sets Asked, and Shown is the digest
//     that the registry serves now. The signature covers the nonce, so an old answer can't be replayed.

import (
	"context"
	"crypto/rand"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

const (
	// nonceSize is the size in bytes of the nonces that this agent creates.
	nonceSize = 16
	// maxNonceSize is the size of the largest nonce that this agent signs.
	maxNonceSize = 64

	// registryTimeout limits the total time for which the registry is asked about the refs of one request.
	registryTimeout = time.Second
)

// AskReceipts asks a site for signed receipts of refs, without a nonce.
func (o *Overview) AskReceipts(ctx context.Context, site string, refs []string) (*adminv1.ReceiptsResponse, error) {
	return o.askReceipts(ctx, &adminv1.ReceiptsRequest{Site: site, Refs: refs})
}

// askReceipts sends a request to the site that it names, which may be this site.
func (o *Overview) askReceipts(ctx context.Context, req *adminv1.ReceiptsRequest) (*adminv1.ReceiptsResponse, error) {
	if req.GetSite() == o.Config.Site {
		return o.SignReceipts(ctx, req)
	}
	return o.Router.Site(ctx, req.GetSite()).Receipts(peers.OnBehalf(ctx, "site "+o.Config.Site), req)
}

// AskServed asks a site which images its registry serves now for the given refs. With TLS, it verifies the
// signature, so that no other site can forge the answer. An entry in the form REPOSITORY@DIGEST asks whether the
// registry has that image.
func (o *Overview) AskServed(ctx context.Context, group, site string, refs []string) ([]trust.Receipt, error) {
	nonce := make([]byte, nonceSize)
	_, _ = rand.Read(nonce) // it never fails

	req := &adminv1.ReceiptsRequest{Site: site, Nonce: nonce}
	for _, text := range refs {
		if strings.Contains(text, "@") {
			req.Images = append(req.Images, text)
		} else {
			req.Refs = append(req.Refs, text)
		}
	}

	resp, err := o.askReceipts(ctx, req)
	if err != nil {
		return nil, err
	}

	if o.Identity == nil {
		return rollout.Receipts(resp), nil // without TLS, the answer is not signed
	}
	return rollout.ReadReceipts(o.Identity.VerifySigned, group, site, nonce, resp)
}

// SignReceipts returns this site's signed receipts for the refs in a request. If the request has a nonce, they
// include what the registry serves now. Without TLS, only a request with a nonce is answered, and the answer
// is not signed.
func (o *Overview) SignReceipts(
	ctx context.Context, req *adminv1.ReceiptsRequest,
) (*adminv1.ReceiptsResponse, error) {
	hasNonce := len(req.GetNonce()) > 0
	usesTLS := o.Identity != nil
	switch {
	case !usesTLS && !hasNonce:
		return nil, status.Error(codes.FailedPrecondition, "without TLS, this site has no key to sign with")
	case len(req.GetImages()) > 0 && !hasNonce:
		return nil, status.Error(codes.InvalidArgument, "a request for images needs a nonce")
	case len(req.GetNonce()) > maxNonceSize:
		return nil, status.Errorf(codes.InvalidArgument, "a nonce of %d bytes, at most %d", len(req.GetNonce()), maxNonceSize)
	}

	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	refs, err := o.requestedRefs(ctx, req)
	if err != nil {
		return nil, err
	}
	receipts, err := o.collectReceipts(ctx, refs, hasNonce)
	if err != nil {
		return nil, err
	}
	for _, image := range req.GetImages() {
		receipt, err := o.imageReceipt(ctx, image)
		if err != nil {
			return nil, err
		}
		receipts = append(receipts, receipt)
	}

	out := &adminv1.ReceiptsResponse{}
	for _, receipt := range receipts {
		out.Receipts = append(out.Receipts, receiptToProto(receipt))
	}
	if !usesTLS {
		return out, nil
	}

	message := trust.ReceiptMessage(o.Config.Group, o.Config.Site, receipts)
	if hasNonce {
		message = trust.ShownMessage(req.GetNonce(), o.Config.Group, o.Config.Site, receipts)
	}
	out.Signature, out.Certificates, err = o.Identity.Sign(message)
	return out, err
}

// collectReceipts returns the unsigned receipts for the refs of a request. With a nonce, every ref gets one, with the
// answer of the registry. Without one, only the refs that the site can confirm from its store get a receipt.
func (o *Overview) collectReceipts(ctx context.Context, refs []catalog.Ref, hasNonce bool) ([]trust.Receipt, error) {
	var receipts []trust.Receipt
	for _, ref := range refs {
		receipt, known, err := o.receipt(ref)
		if err != nil {
			return nil, err
		}

		if hasNonce {
			o.addServed(ctx, ref, &receipt)
			receipts = append(receipts, receipt)
		} else if known && !o.isUnconfirmed(ref) {
			receipts = append(receipts, receipt)
		}
	}
	return receipts, nil
}

// imageReceipt asks the registry whether it has an image, which has the form REPOSITORY@DIGEST. If the registry does
// not answer, the receipt lacks Asked.
func (o *Overview) imageReceipt(ctx context.Context, image string) (trust.Receipt, error) {
	receipt := trust.Receipt{Ref: image}
	repository, digest, _ := strings.Cut(image, "@")
	if !registry.ValidRepository(repository) || !catalog.ValidDigest(digest) {
		return receipt, status.Errorf(codes.InvalidArgument, "%q is no image: write REPOSITORY@DIGEST", image)
	}
	if o.Registry == nil {
		return receipt, nil
	}

	found, err := o.Registry.HasImage(ctx, repository, digest)
	receipt.Asked = err == nil
	if found {
		receipt.Shown = digest
	}
	return receipt, nil
}

func receiptToProto(receipt trust.Receipt) *adminv1.DeliveryReceipt {
	return &adminv1.DeliveryReceipt{
		Ref:           receipt.Ref,
		Epoch:         receipt.Epoch,
		Revision:      receipt.Revision,
		Digest:        receipt.Digest,
		Accepted:      receipt.Accepted,
		Asked:         receipt.Asked,
		Shown:         receipt.Shown,
		BytesReceived: receipt.BytesReceived,
		BytesSaved:    receipt.BytesSaved,
		Refusal:       causes.PullRuleRefusal(receipt.Refusal, receipt.Fix),
	}
}

// isUnconfirmed reports whether this site has delivered a ref, but has not seen its registry serve the image.
// It returns false for a held ref, whose tag is left as it is on purpose.
func (o *Overview) isUnconfirmed(ref catalog.Ref) bool {
	return o.Refs.Unserved(ref) != "" && states.Of(o.Refs.Pending(ref)) != states.Held
}

// requestedRefs returns the refs that a request is about. In a request with a nonce, a repository without a
// tag stands for all its refs for which this site's registry may have a new push.
func (o *Overview) requestedRefs(ctx context.Context, req *adminv1.ReceiptsRequest) (refs []catalog.Ref, err error) {
	for _, text := range req.GetRefs() {
		if len(req.GetNonce()) > 0 && registry.ValidRepository(text) {
			tags, err := o.tagsToAsk(ctx, text)
			if err != nil {
				return nil, status.Error(codes.Unavailable, err.Error())
			}
			refs = append(refs, tags...)
			continue
		}

		ref, err := catalog.ParseRef(text)
		if err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		refs = append(refs, ref)
	}
	return refs, nil
}

// receipt returns the unsigned receipt for this site's last delivery of a ref, or for the difference that the
// site has accepted. known is false if the site has never processed the ref.
func (o *Overview) receipt(ref catalog.Ref) (r trust.Receipt, known bool, err error) {
	snap := o.Node.Catalog()
	stored, err := o.Refs.Stored(ref)
	if err != nil {
		return r, false, err
	}

	// Base and BaseRevision are the digest and the record's revision of the site's last delivery.
	pending := o.Refs.Pending(ref)
	stored = stored.InEpochOf(snap)
	r = trust.Receipt{Ref: ref.String(), Epoch: snap.Position().GetEpoch(), Revision: stored.BaseRevision, Digest: stored.Base}
	if states.Of(pending) == states.Accepted {
		// The registry differs from the record, and that is left on purpose. The receipt describes that difference.
		r.Revision = pending.GetRevision()
		r.Digest = pending.GetDigest()
		r.Accepted = true
	}

	if delivery := stored.Receipt; delivery != nil && delivery.Digest == r.Digest {
		r.BytesReceived = delivery.Bytes
		r.BytesSaved = delivery.Saved
	}
	return r, stored.Known || pending != nil, nil
}

// addServed asks the registry which image it serves now for a ref, and adds the answer to a receipt. It leaves
// the receipt unchanged if the registry does not answer. If the answer is unexpected, it also queues the ref for
// the reconciler (o.Compare).
func (o *Overview) addServed(ctx context.Context, ref catalog.Ref, receipt *trust.Receipt) {
	if o.Registry == nil || ctx.Err() != nil {
		return
	}

	// refusal is set if the registry has the image, but a rule keeps clients from pulling it.
	served, refusal, err := o.Registry.LookWithPlatforms(ctx, ref, receipt.Digest)
	if local.IsClosed(err) {
		receipt.Asked = true // The registry has answered: nothing that fanout delivers is in this repository.
		return
	}
	if err != nil {
		return
	}

	pending := o.Refs.Pending(ref)
	if refusal != nil && states.Of(pending) == states.Held {
		o.Compare(ref)
		return // the receipt confirms nothing, and the site's report names the refusal
	}

	receipt.Asked = true
	receipt.Shown = served
	if refusal != nil {
		t := o.Explainer.Explain(ref, refusal)
		receipt.Shown = "" // older agents read only this field, and not the refusal
		receipt.Refusal = t.GetSummary()
		receipt.Fix = t.GetMend()
	}

	// If the agent has not noticed the difference yet, let it compare the ref at once.
	if receipt.Shown != receipt.Digest && pending == nil {
		o.Compare(ref)
	}
}
