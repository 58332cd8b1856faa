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
	// receiptAgain is the pause before a site is asked again that has not confirmed everything.
	receiptAgain = 5 * time.Second
	// receiptsAtOnce bounds the sites that are asked at the same time.
	receiptsAtOnce = 32
	// maxConfirmed bounds the receipts in memory, and maxReceiptRefs the refs in one request.
	maxConfirmed   = 100_000
	maxReceiptRefs = 1000
)

// receipts has the receipts that sites have signed. Health passes through the groups above a site, and any of these
// could report that the site has a release. The signature of the site can't be forged there.
type receipts struct {
	ctx    context.Context
	ask    func(ctx context.Context, site string, refs []string) (*adminv1.ReceiptsResponse, error)
	verify func(message, signature []byte, certificates [][]byte) (identity.ID, error)
	epoch  func() string // of headquarters
	slots  chan struct{}
	wg     sync.WaitGroup

	mu        sync.Mutex
	confirmed map[receiptKey]bool
	sites     map[string]*asked
}

// receiptKey identifies what a site has confirmed. Revisions are unique within an epoch, and a term has one epoch.
type receiptKey struct {
	group, site string
	ref         catalog.Ref
	revision    uint64
}

// asked is a site that is asked for receipts.
type asked struct {
	wants map[catalog.Ref]*catalogv1.Record
	busy  bool
	next  time.Time
	why   string // why it did not confirm everything the last time
}

// newReceipts returns the receipts for one term of leadership, which ends with ctx; nil if none are required.
func (r *Runner) newReceipts(ctx context.Context) *receipts {
	if r.VerifySigned == nil {
		return nil
	}
	return &receipts{
		ctx:       ctx,
		ask:       r.AskReceipts,
		verify:    r.VerifySigned,
		slots:     make(chan struct{}, receiptsAtOnce),
		epoch:     func() string { return r.Node.Catalog().Position().GetEpoch() },
		confirmed: map[receiptKey]bool{},
		sites:     map[string]*asked{},
	}
}

func (s *receipts) wait() {
	if s != nil {
		s.wg.Wait()
	}
}

// check returns the function for FabricView.Receipt.
func (s *receipts) check() func(*treev1.SiteHealth, *catalogv1.Record) string {
	if s == nil {
		return nil
	}
	return s.missing
}

// missing returns why a site has not confirmed a record yet, and asks the site for that.
func (s *receipts) missing(h *treev1.SiteHealth, rec *catalogv1.Record) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	ref := catalog.RefOf(rec)
	if s.confirmed[receiptKey{h.GetGroup(), h.GetSite(), ref, rec.GetRevision()}] {
		return ""
	}
	a := s.sites[h.GetSite()]
	if a == nil {
		a = &asked{wants: map[catalog.Ref]*catalogv1.Record{}}
		s.sites[h.GetSite()] = a
	}
	if len(a.wants) < maxReceiptRefs {
		a.wants[ref] = rec
	}
	if !a.busy && time.Now().After(a.next) {
		a.busy = true
		group := h.GetGroup()
		site := h.GetSite()
		s.wg.Go(func() { s.fetch(group, site) })
	}
	if a.why != "" {
		return a.why
	}
	return "waits for the signed receipt of " + h.GetSite()
}

// fetch asks a site for what is missing.
func (s *receipts) fetch(group, site string) {
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-s.ctx.Done():
		return
	}
	s.mu.Lock()
	a := s.sites[site]
	wants := a.wants
	a.wants = map[catalog.Ref]*catalogv1.Record{}
	s.mu.Unlock()
	var refs []string
	for ref := range wants {
		refs = append(refs, ref.String())
	}
	slices.Sort(refs)
	ctx, cancel := context.WithTimeout(s.ctx, receiptTimeout)
	defer cancel()
	resp, err := s.ask(ctx, site, refs)
	var got []trust.Receipt
	if err == nil {
		got, err = ReadReceipts(s.verify, group, site, nil, resp)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.confirmed) > maxConfirmed {
		clear(s.confirmed)
	}
	for _, r := range got {
		ref, err := catalog.ParseRef(r.Ref)
		if rec := wants[ref]; err == nil && rec != nil && r.Epoch == s.epoch() && confirms(r, rec, group) {
			s.confirmed[receiptKey{group, site, ref, rec.GetRevision()}] = true
			delete(wants, ref)
		}
	}
	a.busy = false
	a.why = ""
	if len(wants) > 0 {
		a.next = time.Now().Add(receiptAgain)
		a.why = unconfirmed(site, err)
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

// confirms reports whether a receipt says that a site of a group shows a record.
func confirms(r trust.Receipt, rec *catalogv1.Record, group string) bool {
	return r.Revision >= rec.GetRevision() && (r.Accepted || r.Digest == catalog.ShownBy(rec, group))
}

// unconfirmed describes why a site has not confirmed everything.
func unconfirmed(site string, err error) string {
	switch {
	case err == nil:
		return site + " has not confirmed with its signature that it shows the release"
	case status.Code(err) == codes.Unimplemented:
		return "the agent of " + site + ", or one on the route to it, is too old to sign receipts: upgrade it, or set " +
			"trust.records: verify at headquarters"
	}
	return "no signed receipt of " + site + ": " + wording.Of(err)
}
