package trust

import "github.com/secure-systems-lab/go-securesystemslib/dsse"

const (
	receiptType = "application/vnd.fanout.receipts.v1"
	servedType  = "application/vnd.fanout.shown.v1"
)

// Receipt is what a site says that its registry shows for a ref.
type Receipt struct {
	Ref, Epoch string
	Revision   uint64
	Digest     string
	Accepted   bool
	// Asked means that the registry has answered now, with Shown.
	Asked bool
	Shown string
	// BytesReceived and BytesSaved are what the delivery cost, and what deltas saved. They are only shown to people,
	// and are not signed, so that older agents can verify the rest.
	BytesReceived, BytesSaved int64
	// Refusal says why the registry does not serve the image of the tag, and Fix what a person does about it. Then Shown
	// is empty. They are not signed either.
	Refusal, Fix string
}

// ReceiptMessage returns what a site signs with the key of its certificate.
func ReceiptMessage(group, site string, receipts []Receipt) []byte {
	var e encoder
	e.text(group, site)
	e.number(uint64(len(receipts)))
	for _, r := range receipts {
		e.text(r.Ref, r.Epoch, r.Digest)
		e.number(r.Revision)
		e.flag(r.Accepted)
	}
	return dsse.PAE(receiptType, e.Bytes())
}

// ShownMessage returns what a site signs with its certificate's key if it is asked what its registry shows now. The
// nonce is that of the request, so that the answer can't be used again.
func ShownMessage(nonce []byte, group, site string, receipts []Receipt) []byte {
	var e encoder
	e.bytes(nonce)
	e.bytes(ReceiptMessage(group, site, receipts))
	for _, r := range receipts {
		e.flag(r.Asked)
		e.text(r.Shown)
	}
	return dsse.PAE(servedType, e.Bytes())
}
