package trust

import (
	"encoding/base64"
	"fmt"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// newestType is the DSSE payload type of a Newest.
const newestType = "application/vnd.fanout.newest.v1+json"

// Newest is headquarters' signed statement of the newest revision of its catalog. Headquarters signs a new
// statement regularly. A group that has no valid statement can't be sure that it is receiving the latest
// changes.
type Newest struct {
	// Epoch is the ID of the catalog's current history. A restore from a backup starts a new epoch.
	Epoch    string `json:"epoch"`
	Revision uint64 `json:"revision"`

	// Earlier lists the epochs that this epoch continues, each with its last revision.
	Earlier []Epoch `json:"earlier,omitempty"`
	// Succession counts the finished restores that have led to this epoch. If it is not zero, a group may
	// follow this epoch even if the group has changes that the backup lacked. For example, Earlier lists the
	// group's epoch up to revision 100, and the group is at revision 120.
	Succession uint32 `json:"succession,omitempty"`
	// Replaces lists the epochs of rival headquarters, which came from other restores. Groups that have
	// followed one of them may follow this epoch, too.
	Replaces []string `json:"replaces,omitempty"`

	// At is when the statement was signed, by the clock of headquarters. Ends is when it expires.
	At   time.Time `json:"at"`
	Ends time.Time `json:"ends"`
}

// Epoch is an earlier epoch of headquarters' catalog, with its last revision.
type Epoch struct {
	Epoch    string `json:"epoch"`
	Revision uint64 `json:"revision"`
}

// NewestOf returns the statement for a catalog that is at position and continues the epochs in ancestors. at
// is the time of signing.
func NewestOf(position *catalogv1.Position, ancestors []*catalogv1.Ancestor, at time.Time, validFor time.Duration) *Newest {
	n := &Newest{
		Epoch:    position.GetEpoch(),
		Revision: position.GetRevision(),
		At:       at.UTC(),
		Ends:     at.Add(validFor).UTC(),
	}
	for _, ancestor := range ancestors {
		last := ancestor.GetPosition()
		n.Earlier = append(n.Earlier, Epoch{Epoch: last.GetEpoch(), Revision: last.GetRevision()})
	}
	return n
}

// Has reports whether a revision of an epoch belongs to the history of headquarters:
//
//   - The current epoch: has and known are true for every revision.
//   - An epoch in Earlier: known is true, and has is true up to the epoch's last revision.
//   - Any other epoch, or a nil n: both are false.
func (n *Newest) Has(epoch string, revision uint64) (has, known bool) {
	if n == nil {
		return false, false
	}
	if epoch == n.Epoch {
		return true, true
	}

	for _, e := range n.Earlier {
		if e.Epoch == epoch {
			return revision <= e.Revision, true
		}
	}
	return false, false
}

// Sign signs the statement, and returns it as a DSSE envelope.
func (n *Newest) Sign(s *Signer) ([]byte, error) { return signEnvelope(s, newestType, n) }

// OpenNewest decodes the result of Newest.Sign, and verifies that a signing key of the document has signed it.
// A statement that has expired is returned without an error: the caller decides what that means.
func (d *Document) OpenNewest(data []byte, now time.Time) (*Newest, error) {
	newest := &Newest{}
	payload, envelope, err := decodeEnvelope(newestType, data, newest)
	if err != nil {
		return nil, fmt.Errorf("the newest revision: %w", err)
	}

	if len(envelope.Signatures) == 0 {
		return nil, fmt.Errorf("the newest revision: %w", ErrUnsigned)
	}

	// One valid signature is enough. If there is none, report the error of the last one.
	var lastErr error
	for _, s := range envelope.Signatures {
		sig, err := base64.StdEncoding.DecodeString(s.Sig)
		if err != nil {
			lastErr = err
			continue
		}
		if err := d.verify(newestType, payload, s.KeyID, sig, now); err != nil {
			lastErr = err
			continue
		}
		return newest, nil
	}
	return nil, fmt.Errorf("the newest revision: %w", lastErr)
}
