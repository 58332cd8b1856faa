package trust

import (
	"encoding/base64"
	"fmt"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const newestType = "application/vnd.fanout.newest.v1+json"

// Newest is the newest revision of headquarters at one moment. Headquarters renews it regularly. A group that
// has no valid one is not told what is new.
type Newest struct {
	Epoch    string `json:"epoch"`
	Revision uint64 `json:"revision"`
	// Earlier are the epochs that this one continues, with their last revisions.
	Earlier []Epoch `json:"earlier,omitempty"`
	// Succession counts the finished restores that have led to this epoch. If it is set, groups that are beyond the last
	// revision of an earlier epoch may follow.
	Succession uint32 `json:"succession,omitempty"`
	// Replaces are the epochs of other successors, whose groups may follow, too.
	Replaces []string `json:"replaces,omitempty"`
	// At is when it was signed, by the clock of headquarters, and Ends until when it is valid.
	At   time.Time `json:"at"`
	Ends time.Time `json:"ends"`
}

// Epoch is an earlier epoch of headquarters' catalog.
type Epoch struct {
	Epoch    string `json:"epoch"`
	Revision uint64 `json:"revision"`
}

// NewestOf returns the newest revision of a catalog.
func NewestOf(position *catalogv1.Position, ancestors []*catalogv1.Ancestor, at time.Time, validFor time.Duration) *Newest {
	n := &Newest{Epoch: position.GetEpoch(), Revision: position.GetRevision(), At: at.UTC(), Ends: at.Add(validFor).UTC()}
	for _, a := range ancestors {
		n.Earlier = append(n.Earlier, Epoch{a.GetPosition().GetEpoch(), a.GetPosition().GetRevision()})
	}
	return n
}

// Has reports whether a revision of an epoch belongs to the history of headquarters. known is false for an
// epoch that is not in that history at all.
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

// Sign returns the signed revision.
func (n *Newest) Sign(s *Signer) ([]byte, error) { return signEnvelope(s, newestType, n) }

// OpenNewest decodes and verifies a signed revision. One that has ended is returned without an error: the
// caller decides what that means.
func (d *Document) OpenNewest(data []byte, now time.Time) (*Newest, error) {
	newest := &Newest{}
	payload, envelope, err := decodeEnvelope(newestType, data, newest)
	if err != nil {
		return nil, fmt.Errorf("the newest revision: %w", err)
	}
	if len(envelope.Signatures) == 0 {
		return nil, fmt.Errorf("the newest revision: %w", ErrUnsigned)
	}
	for _, s := range envelope.Signatures {
		var sig []byte
		if sig, err = base64.StdEncoding.DecodeString(s.Sig); err == nil {
			err = d.verify(newestType, payload, s.KeyID, sig, now)
		}
		if err == nil {
			return newest, nil
		}
	}
	return nil, fmt.Errorf("the newest revision: %w", err)
}
