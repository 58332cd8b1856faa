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
	// receiptTimeout is the timeout of one request for receipts.
	receiptTimeout = 10 * time.Second
	// receiptRetryDelay is the pause before a site that has not confirmed everything is asked again.
	receiptRetryDelay = 5 * time.Second
	// maxReceiptRequests is the maximum number of sites that are asked at the same time.
	maxReceiptRequests = 32
	// maxConfirmed is the number of receipts in memory above which the cache is cleared.
	maxConfirmed = 100_000
	// maxReceiptRefs is the maximum number of refs in one request.
	maxReceiptRefs = 1000
)

// receiptCache fetches and remembers receipts. A receipt is a site's signed statement that it has delivered a
// record. Ordinary health reports pass through the groups above a site, and any of those could falsely report
// that the site has a release. But they can't forge the site's signature.
//
// A receiptCache lives for one term of leadership.
type receiptCache struct {
	// ctx ends with the term.
	ctx    context.Context
	ask    func(ctx context.Context, site string, refs []string) (*adminv1.ReceiptsResponse, error)
	verify func(message, signature []byte, certificates [][]byte) (identity.ID, error)
	// epoch returns the epoch of headquarters' catalog.
	epoch func() string
	// slots is a semaphore that limits the concurrent requests.
	slots chan struct{}
	wg    sync.WaitGroup

	mu        sync.Mutex
	confirmed map[receiptKey]bool
	sites     map[string]*siteReceiptState
}

// receiptKey identifies a record that a site has confirmed. It needs no epoch: revisions are unique within an
// epoch, and the epoch does not change during a term.
type receiptKey struct {
	group, site string
	ref         catalog.Ref
	revision    uint64
}

// siteReceiptState is the state of the requests to one site.
type siteReceiptState struct {
	// records are the records about which the next request asks.
	records  map[catalog.Ref]*catalogv1.Record
	inFlight bool
	retryAt  time.Time
	// lastFailure is why the last request did not confirm all its records. It is empty if it did.
	lastFailure string
}

// newReceiptCache returns the cache for one term of leadership, which ends with ctx. It returns nil if
// rollouts require no receipts.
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
		sites:     map[string]*siteReceiptState{},
	}
}

// wait waits until all requests have ended. s may be nil.
func (s *receiptCache) wait() {
	if s != nil {
		s.wg.Wait()
	}
}

// missingFunc returns the function for FabricView.MissingReceipt. It returns nil if s is nil.
func (s *receiptCache) missingFunc() func(*treev1.SiteHealth, *catalogv1.Record) string {
	if s == nil {
		return nil
	}
	return s.whyMissing
}

// whyMissing returns why a site has not confirmed a record yet, or "" if it has. If the receipt is missing,
// whyMissing requests it in the background.
func (s *receiptCache) whyMissing(h *treev1.SiteHealth, rec *catalogv1.Record) string {
	s.mu.Lock()
	defer s.mu.Unlock()

	ref := catalog.RefOf(rec)
	if s.confirmed[receiptKey{h.GetGroup(), h.GetSite(), ref, rec.GetRevision()}] {
		return ""
	}

	state := s.sites[h.GetSite()]
	if state == nil {
		state = &siteReceiptState{records: map[catalog.Ref]*catalogv1.Record{}}
		s.sites[h.GetSite()] = state
	}
	if len(state.records) < maxReceiptRefs {
		state.records[ref] = rec
	}
	if !state.inFlight && time.Now().After(state.retryAt) {
		state.inFlight = true
		group := h.GetGroup()
		site := h.GetSite()
		s.wg.Go(func() { s.fetch(group, site) })
	}

	if state.lastFailure != "" {
		return state.lastFailure
	}
	return "waits for the signed receipt of " + h.GetSite()
}

// fetch asks a site for the receipts that are missing, and stores those that are valid.
func (s *receiptCache) fetch(group, site string) {
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-s.ctx.Done():
		return
	}

	state, unconfirmed := s.takeWanted(site)
	ctx, cancel := context.WithTimeout(s.ctx, receiptTimeout)
	defer cancel()
	receipts, askErr := s.askAndVerify(ctx, group, site, unconfirmed)

	s.mu.Lock()
	defer s.mu.Unlock()

	// A failed request has no receipts, so all its records stay unconfirmed.
	s.confirmLocked(group, site, receipts, unconfirmed)
	state.inFlight = false
	state.lastFailure = ""
	if len(unconfirmed) > 0 {
		state.retryAt = time.Now().Add(receiptRetryDelay)
		state.lastFailure = describeUnconfirmed(site, askErr)
	}
}

// takeWanted returns the state of a site, and takes out the records that have collected in it. Those that
// stay unconfirmed are not lost: whyMissing adds them again when the controller next observes the site.
func (s *receiptCache) takeWanted(site string) (*siteReceiptState, map[catalog.Ref]*catalogv1.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()

	state := s.sites[site]
	wanted := state.records
	state.records = map[catalog.Ref]*catalogv1.Record{}
	return state, wanted
}

// askAndVerify asks a site for its receipts of the records, and verifies its signature.
func (s *receiptCache) askAndVerify(
	ctx context.Context, group, site string, records map[catalog.Ref]*catalogv1.Record,
) ([]trust.Receipt, error) {
	var refs []string
	for ref := range records {
		refs = append(refs, ref.String())
	}
	slices.Sort(refs)

	resp, err := s.ask(ctx, site, refs)
	if err != nil {
		return nil, err
	}
	return ReadReceipts(s.verify, group, site, nil /* nonce */, resp)
}

// confirmLocked moves the records that a site's receipts confirm from unconfirmed to s.confirmed.
func (s *receiptCache) confirmLocked(
	group, site string, receipts []trust.Receipt, unconfirmed map[catalog.Ref]*catalogv1.Record,
) {
	// Clearing is safe, since the receipts that are still needed are fetched again.
	if len(s.confirmed) > maxConfirmed {
		clear(s.confirmed)
	}

	for _, receipt := range receipts {
		ref, err := catalog.ParseRef(receipt.Ref)
		if err != nil {
			continue
		}
		rec := unconfirmed[ref]
		if rec != nil && receipt.Epoch == s.epoch() && confirmsRecord(receipt, rec, group) {
			s.confirmed[receiptKey{group, site, ref, rec.GetRevision()}] = true
			delete(unconfirmed, ref)
		}
	}
}

// Receipts returns the receipts in a response, without verifying them.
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

// ReadReceipts returns the receipts in a response, after verifying that the given site has signed them.
//
// nonce is nil for ordinary receipts. It is set if the request asked what the registry serves right now. The
// signature must then cover the nonce, so that an old answer can't be replayed.
func ReadReceipts(
	verify func(message, signature []byte, certificates [][]byte) (identity.ID, error),
	group, site string, nonce []byte, resp *adminv1.ReceiptsResponse,
) ([]trust.Receipt, error) {
	list := Receipts(resp)
	message := trust.ReceiptMessage(group, site, list)
	if nonce != nil {
		message = trust.ShownMessage(nonce, group, site, list)
	}

	id, err := verify(message, resp.GetSignature(), resp.GetCertificates())
	if err != nil {
		return nil, err
	}
	if id.Group != group || id.Site != site {
		return nil, fmt.Errorf("%s has signed the receipts of %s", id, site)
	}
	return list, nil
}

// confirmsRecord reports whether a receipt from a site of the group confirms a record. Both of these must be
// true:
//
//   - The receipt is for the record's revision, or a later one.
//   - The site serves the image that the record assigns to the group, or its settings accept the difference.
func confirmsRecord(r trust.Receipt, rec *catalogv1.Record, group string) bool {
	if r.Revision < rec.GetRevision() {
		return false
	}
	return r.Accepted || r.Digest == catalog.ShownBy(rec, group)
}

// describeUnconfirmed describes why a site has not confirmed all records. err is the error of the request, and
// may be nil.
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
