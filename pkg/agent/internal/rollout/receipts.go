package rollout

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/trust"
)

const (
	receiptTimeout = 10 * time.Second
	// receiptRetryDelay is the pause before a site is asked again that has not confirmed everything.
	receiptRetryDelay = 5 * time.Second
	// maxReceiptRequests bounds the sites that are asked at the same time.
	maxReceiptRequests = 32
	// maxConfirmed bounds the receipts in memory, and maxReceiptRefs the refs in one request.
	maxConfirmed   = 100_000
	maxReceiptRefs = 1000
)

// receiptCache has the receipts that sites have signed. Health passes through the groups above a site, and any of these
// could report that the site has a release. The signature of the site can't be forged there.
type receiptCache struct {
	ctx    context.Context
	ask    func(ctx context.Context, site string, refs []string) (*adminv1.ReceiptsResponse, error)
	verify func(message, signature []byte, certificates [][]byte) (identity.ID, error)
	epoch  func() string // of headquarters
	slots  chan struct{}
	wg     sync.WaitGroup

	mu        sync.Mutex
	confirmed map[receiptKey]bool
	sites     map[string]*receiptRequest
}

// receiptKey identifies what a site has confirmed. Revisions are unique within an epoch, and a term has one epoch.
type receiptKey struct {
	group, site string
	ref         catalog.Ref
	revision    uint64
}

// receiptRequest is a site that is asked for receipts.
type receiptRequest struct {
	records     map[catalog.Ref]*catalogv1.Record
	inFlight    bool
	retryAt     time.Time
	lastFailure string // lastFailure it did not confirm everything the last time
}

// newReceiptCache returns the receipts for one term of leadership, which ends with ctx; nil if none are required.
func (r *Runner) newReceiptCache(ctx context.Context) *receiptCache {
	if r.VerifySigned == nil {
		return nil
	}
	return &receiptCache{
		ctx:       ctx,
		ask:       r.AskReceipts,
		verify:    r.VerifySigned,
		slots:     make(chan struct{}, maxReceiptRequests),
		epoch:     func() string { return r.Node.Catalog().Position().GetEpoch() },
		confirmed: map[receiptKey]bool{},
		sites:     map[string]*receiptRequest{},
	}
}

func (s *receiptCache) wait() {
	if s != nil {
		s.wg.Wait()
	}
}

// missingFunc returns the function for FabricView.Receipt.
func (s *receiptCache) missingFunc() func(*treev1.SiteHealth, *catalogv1.Record) string {
	if s == nil {
		return nil
	}
	return s.whyMissing
}

// whyMissing returns why a site has not confirmed a record yet, and asks the site for that.
func (s *receiptCache) whyMissing(h *treev1.SiteHealth, rec *catalogv1.Record) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	ref := catalog.RefOf(rec)
	if s.confirmed[receiptKey{h.GetGroup(), h.GetSite(), ref, rec.GetRevision()}] {
		return ""
	}
	request := s.sites[h.GetSite()]
	if request == nil {
		request = &receiptRequest{records: map[catalog.Ref]*catalogv1.Record{}}
		s.sites[h.GetSite()] = request
	}
	if len(request.records) < maxReceiptRefs {
		request.records[ref] = rec
	}
	if !request.inFlight && time.Now().After(request.retryAt) {
		request.inFlight = true
		group := h.GetGroup()
		site := h.GetSite()
		s.wg.Go(func() { s.fetch(group, site) })
	}
	if request.lastFailure != "" {
		return request.lastFailure
	}
	return "waits for the signed receipt of " + h.GetSite()
}

// fetch asks a site for what is missing.
func (s *receiptCache) fetch(group, site string) {
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-s.ctx.Done():
		return
	}
	s.mu.Lock()
	request := s.sites[site]
	records := request.records
	request.records = map[catalog.Ref]*catalogv1.Record{}
	s.mu.Unlock()
	var refs []string
	for ref := range records {
		refs = append(refs, ref.String())
	}
	slices.Sort(refs)
	ctx, cancel := context.WithTimeout(s.ctx, receiptTimeout)
	defer cancel()
	resp, err := s.ask(ctx, site, refs)
	var verified []trust.Receipt
	if err == nil {
		verified, err = ReadReceipts(s.verify, group, site, nil, resp)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.confirmed) > maxConfirmed {
		clear(s.confirmed)
	}
	for _, receipt := range verified {
		ref, err := catalog.ParseRef(receipt.Ref)
		if rec := records[ref]; err == nil && rec != nil && receipt.Epoch == s.epoch() && confirmsRecord(receipt, rec, group) {
			s.confirmed[receiptKey{group, site, ref, rec.GetRevision()}] = true
			delete(records, ref)
		}
	}
	request.inFlight = false
	request.lastFailure = ""
	if len(records) > 0 {
		request.retryAt = time.Now().Add(receiptRetryDelay)
		request.lastFailure = describeUnconfirmed(site, err)
	}
}

// Receipts returns the receipts in an answer, which nobody has verified.
func Receipts(resp *adminv1.ReceiptsResponse) []trust.Receipt {
	list := make([]trust.Receipt, len(resp.GetReceipts()))
	for i, r := range resp.GetReceipts() {
		list[i] = trust.Receipt{
			Ref:           r.GetRef(),
			Epoch:         r.GetEpoch(),
			Revision:      r.GetRevision(),
			Digest:        r.GetDigest(),
			Accepted:      r.GetAccepted(),
			Asked:         r.GetAsked(),
			Shown:         r.GetShown(),
			BytesReceived: r.GetBytesReceived(),
			BytesSaved:    r.GetBytesSaved(),
			Refusal:       r.GetRefusal().GetSummary(),
			Fix:           r.GetRefusal().GetMend(),
		}
	}
	return list
}

// ReadReceipts verifies the receipts of a site. nonce is that of the request; nil if it had none.
func ReadReceipts(
	verify func(message, signature []byte, certificates [][]byte) (identity.ID, error), group, site string, nonce []byte,
	resp *adminv1.ReceiptsResponse,
) ([]trust.Receipt, error) {
	list := Receipts(resp)
	message := trust.ReceiptMessage(group, site, list)
	if nonce != nil {
		message = trust.ShownMessage(nonce, group, site, list)
	}
	id, err := verify(message, resp.GetSignature(), resp.GetCertificates())
	if err == nil && (id.Group != group || id.Site != site) {
		err = fmt.Errorf("%s has signed the receipts of %s", id, site)
	}
	if err != nil {
		return nil, err
	}
	return list, nil
}

// confirmsRecord reports whether a receipt says that a site of a group shows a record.
func confirmsRecord(r trust.Receipt, rec *catalogv1.Record, group string) bool {
	return r.Revision >= rec.GetRevision() && (r.Accepted || r.Digest == catalog.ShownBy(rec, group))
}

// describeUnconfirmed describes why a site has not confirmed everything.
func describeUnconfirmed(site string, err error) string {
	switch {
	case err == nil:
		return site + " has not confirmed with its signature that it shows the release"
	case status.Code(err) == codes.Unimplemented:
		return "the agent of " + site + ", or one on the route to it, is too old to sign receipts: upgrade it, or set " +
			"trust.records: verify at headquarters"
	}
	return "no signed receipt of " + site + ": " + wording.Of(err)
}
