package overview

import (
	"context"
	"crypto/rand"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

const (
	// nonceSize is the size of the nonces that this agent makes, and maxNonce bounds those that it signs.
	nonceSize = 16
	maxNonce  = 64
	// lookTimeout bounds how long the registry is asked for all refs of one request.
	lookTimeout = time.Second
)

// AskReceipts asks another site for signed receipts of refs.
func (o *Overview) AskReceipts(ctx context.Context, site string, refs []string) (*adminv1.ReceiptsResponse, error) {
	return o.askReceipts(ctx, &adminv1.ReceiptsRequest{Site: site, Refs: refs})
}

func (o *Overview) askReceipts(ctx context.Context, req *adminv1.ReceiptsRequest) (*adminv1.ReceiptsResponse, error) {
	if req.GetSite() == o.Config.Site {
		return o.SignReceipts(ctx, req)
	}
	return o.Router.Site(ctx, req.GetSite()).Receipts(peers.OnBehalf(ctx, "site "+o.Config.Site), req)
}

// askServed asks a site what its registry shows now. With TLS, only the site itself can answer.
func (o *Overview) askServed(ctx context.Context, group, site string, refs []string) ([]trust.Receipt, error) {
	nonce := make([]byte, nonceSize)
	_, _ = rand.Read(nonce) // it never fails
	resp, err := o.askReceipts(ctx, &adminv1.ReceiptsRequest{Site: site, Refs: refs, Nonce: nonce})
	if err != nil {
		return nil, err
	}
	if o.Identity == nil {
		return rollout.Receipts(resp), nil
	}
	return rollout.ReadReceipts(o.Identity.VerifySigned, group, site, nonce, resp)
}

// SignReceipts signs what this site has delivered, and with a nonce also what its registry shows now.
func (o *Overview) SignReceipts(
	ctx context.Context, req *adminv1.ReceiptsRequest,
) (*adminv1.ReceiptsResponse, error) {
	now := len(req.GetNonce()) > 0
	switch {
	case o.Identity == nil && !now:
		return nil, status.Error(codes.FailedPrecondition, "without TLS, this site has no key to sign with")
	case len(req.GetNonce()) > maxNonce:
		return nil, status.Errorf(codes.InvalidArgument, "a nonce of %d bytes, at most %d", len(req.GetNonce()), maxNonce)
	}
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	out := &adminv1.ReceiptsResponse{}
	var list []trust.Receipt
	refs, err := o.refsOf(ctx, req)
	if err != nil {
		return nil, err
	}
	for _, ref := range refs {
		r, known, err := o.receipt(ref)
		if err != nil {
			return nil, err
		}
		if now {
			o.look(ctx, ref, &r)
		} else if !known || o.Refs.Unserved(ref) != "" && states.Of(o.Refs.Pending(ref)) != states.Held {
			continue
		}
		list = append(list, r)
		out.Receipts = append(out.Receipts, &adminv1.DeliveryReceipt{
			Ref:           r.Ref,
			Epoch:         r.Epoch,
			Revision:      r.Revision,
			Digest:        r.Digest,
			Accepted:      r.Accepted,
			Asked:         r.Asked,
			Shown:         r.Shown,
			BytesReceived: r.BytesReceived,
			BytesSaved:    r.BytesSaved,
			Refusal:       causes.PullRuleRefusal(r.Refusal, r.Fix),
		})
	}
	if o.Identity == nil {
		return out, nil
	}
	message := trust.ReceiptMessage(o.Config.Group, o.Config.Site, list)
	if now {
		message = trust.ShownMessage(req.GetNonce(), o.Config.Group, o.Config.Site, list)
	}
	out.Signature, out.Certificates, err = o.Identity.Sign(message)
	return out, err
}

// refsOf returns the refs that a request is about. With a nonce, one without a tag stands for all at which this site's
// registry may have a new push.
func (o *Overview) refsOf(ctx context.Context, req *adminv1.ReceiptsRequest) (refs []catalog.Ref, err error) {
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

// receipt returns what this site did last with a ref. known is false if it never had to do with it.
func (o *Overview) receipt(ref catalog.Ref) (r trust.Receipt, known bool, err error) {
	snap := o.Node.Catalog()
	st, err := o.Refs.Stored(ref)
	if err != nil {
		return r, false, err
	}
	pending := o.Refs.Pending(ref)
	st = st.InEpochOf(snap)
	r = trust.Receipt{Ref: ref.String(), Epoch: snap.Position().GetEpoch(), Revision: st.BaseRevision, Digest: st.Base}
	if states.Of(pending) == states.Accepted {
		r.Revision = pending.GetRevision()
		r.Digest = pending.GetDigest()
		r.Accepted = true
	}
	if x := st.Receipt; x != nil && x.Digest == r.Digest {
		r.BytesReceived = x.Bytes
		r.BytesSaved = x.Saved
	}
	return r, st.Known || pending != nil, nil
}

// look adds to a receipt what the registry serves now. If the agent does not know that yet, it compares the ref at once.
func (o *Overview) look(ctx context.Context, ref catalog.Ref, r *trust.Receipt) {
	if o.Registry == nil || ctx.Err() != nil {
		return
	}
	served, refusal, err := o.Registry.LookWithPlatforms(ctx, ref, r.Digest)
	if err != nil {
		return
	}
	pending := o.Refs.Pending(ref)
	if refusal != nil && states.Of(pending) == states.Held {
		o.Compare(ref)
		return // nothing is confirmed, and the report names the refusal
	}
	r.Asked = true
	r.Shown = served
	if refusal != nil {
		t := o.Explainer.Explain(ref, refusal)
		r.Shown = ""
		r.Refusal = t.GetSummary()
		r.Fix = t.GetMend() // older agents read only what is shown
	}
	if r.Shown != r.Digest && pending == nil {
		o.Compare(ref)
	}
}
