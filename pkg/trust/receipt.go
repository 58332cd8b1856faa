package trust

import "github.com/secure-systems-lab/go-securesystemslib/dsse"

// These are the DSSE payload types of ReceiptMessage and ShownMessage.
const (
	receiptType = "application/vnd.fanout.receipts.v1"
	servedType  = "application/vnd.fanout.shown.v1"
)

// Receipt is a site's statement about the image that its registry serves for a ref.
type Receipt struct {
	// Ref is the repository and tag. Epoch is the epoch of the catalog to which Revision belongs.
	Ref, Epoch string
	// Revision is the revision of the record that was delivered.
	Revision uint64
	// Digest is the image that the tag points to. It is empty if the tag does not exist.
	Digest string
	// Accepted means that somebody set the tag to Digest at the site, and that the site's settings accept this.
	Accepted bool

	// Asked means that the site has queried its registry just now, and the registry has answered.
	Asked bool
	// Shown is the digest that the registry serves for the tag, according to that query. It counts only if
	// Asked is set.
	Shown string

	// BytesReceived is how much the delivery transferred, and BytesSaved is how much deltas saved. They are
	// only displayed to people. They are not signed, so that older agents can verify the other fields.
	BytesReceived, BytesSaved int64

	// Refusal explains why the registry refuses to serve the tag's image, and Fix is what a person can do
	// about it. If they are set, Shown is empty. They are not signed either.
	Refusal, Fix string
}

// ReceiptMessage returns the message that a site signs, with the key of its certificate, to vouch for its
// receipts.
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

// ShownMessage returns the message that a site signs, with the key of its certificate, when it is asked what
// its registry serves now. Unlike ReceiptMessage, it also covers Asked and Shown. nonce comes from the
// request, so that the answer can't be replayed.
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
