package store

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	bolt "go.etcd.io/bbolt"
)

// maxName bounds the length of refs, keys and repositories, because they become database keys.
const maxName = 1024

// checkName returns ErrInvalid if the name s is empty or too long. what is the kind of name, for the error
// message.
func checkName(what, s string) error {
	if s == "" || len(s) > maxName {
		return fmt.Errorf("%w: a %s of %d bytes: it must have 1 to %d", ErrInvalid, what, len(s), maxName)
	}
	return nil
}

// RefState records what this site last delivered or published for a ref, which is a repository and a tag. The
// agent compares it with the registry and the catalog, to find out which of the two has changed.
//
// Base is the digest that the site last delivered or published, or "" for an absent tag. Intent is the digest
// that the site is about to give the tag. It is stored before the tag is written, so that the site recognizes
// its own write after a crash. BaseRevision and IntentRevision are the revisions of the records from which
// these digests came.
//
// Epoch identifies the history of the catalog to which the two revisions belong. It is empty in entries from
// older versions of fanout, which had no epochs.
type RefState struct {
	Base           string    `json:"base,omitempty"`
	BaseRevision   uint64    `json:"baseRevision,omitempty"`
	Intent         string    `json:"intent,omitempty"`
	IntentRevision uint64    `json:"intentRevision,omitempty"`
	Epoch          string    `json:"epoch,omitempty"`
	At             time.Time `json:"at"`

	// Existing means that the registry had the tag before the agent was installed, and that the tag's content
	// has not been read yet.
	Existing bool `json:"existing,omitempty"`
	// Gone means that the registry had the tag before the agent was installed, and that the tag was missing at
	// the last check.
	Gone bool `json:"gone,omitempty"`
	// Displaced means that a push has taken the tag from Base, and that a verifier has not admitted that push.
	Displaced bool `json:"displaced,omitempty"`

	// Receipt describes how the image in Base came to this site. It is nil if that is unknown.
	Receipt *Receipt `json:"receipt,omitempty"`
	// Name is the name that the repository had in the registry when this state was stored, if it differs from
	// the name in the ref.
	Name string `json:"name,omitempty"`
	// Platforms are the delivered platforms of an index. Empty means all.
	Platforms string `json:"platforms,omitempty"`
	// Earlier are the digests to which a rollback can return the tag, newest first and separated by spaces.
	Earlier string `json:"earlier,omitempty"`
}

// Receipt describes how content came to this site.
type Receipt struct {
	// Digest is the delivered digest.
	Digest string `json:"digest"`
	// At is when the tag was written.
	At time.Time `json:"at"`
	// Bytes is the number of bytes that other sites sent for the content.
	Bytes int64 `json:"bytes,omitempty"`
	// Sources are the sites that sent these bytes, the largest sender first.
	Sources []string `json:"sources,omitempty"`
	// Saved is the number of additional bytes that these sites would have sent without deltas.
	Saved int64 `json:"saved,omitempty"`
}

// RefState returns the stored state of a ref. ok is false if there is none.
func (s *Store) RefState(ref string) (st RefState, ok bool, err error) {
	if err := checkName("ref", ref); err != nil {
		return RefState{}, false, err
	}

	err = s.view("meta.ref.get", func(tx *bolt.Tx) error {
		v := tx.Bucket(bucketRefs).Get([]byte(ref))
		if v == nil {
			return nil
		}
		ok = true
		return decodeRefState(ref, v, &st)
	})
	if err != nil {
		return RefState{}, false, fmt.Errorf("reading ref state: %w", err)
	}
	return st, ok, nil
}

func decodeRefState(ref string, v []byte, st *RefState) error {
	if err := json.Unmarshal(v, st); err != nil {
		return fmt.Errorf("%w: state of ref %q: %w", ErrDamaged, ref, err)
	}
	return nil
}

// PutRefState stores the state of a ref. It is durable on return.
func (s *Store) PutRefState(ref string, st RefState) error {
	if err := checkName("ref", ref); err != nil {
		return err
	}
	v, err := json.Marshal(st)
	if err != nil {
		return fmt.Errorf("%w: state of ref %q: %w", ErrInvalid, ref, err)
	}

	err = s.update("meta.ref.put", func(tx *bolt.Tx) error {
		if st.Receipt != nil {
			if err := advanceLastReceipt(tx, st.Receipt.At); err != nil {
				return err
			}
		}
		return tx.Bucket(bucketRefs).Put([]byte(ref), v)
	})
	if err != nil {
		return fmt.Errorf("writing ref state: %w", err)
	}
	return nil
}

// LastReceipt returns when content last came to this site: the latest Receipt.At that PutRefState has stored,
// or the zero time if there is none. The very first call for a store's directory computes that time from all
// states, and stores it. That call must not run concurrently with PutRefState, whose receipt it could miss.
func (s *Store) LastReceipt() (last time.Time, err error) {
	known := false
	err = s.view("meta.receipt.get", func(tx *bolt.Tx) error {
		last, known = getLastReceipt(tx)
		return nil
	})
	if err != nil {
		return last, err
	}
	if known {
		return last, nil
	}

	err = s.RefStates(func(_ string, st RefState) bool {
		if st.Receipt != nil && st.Receipt.At.After(last) {
			last = st.Receipt.At
		}
		return true
	})
	if err != nil {
		return last, err
	}

	// If this write fails, for example on a full disk, the next call reads all states again.
	_ = s.update("meta.receipt.put", func(tx *bolt.Tx) error { return putLastReceipt(tx, last) })
	return last, nil
}

// getLastReceipt returns the stored time of the latest receipt. known is false if no time has been stored yet.
func getLastReceipt(tx *bolt.Tx) (at time.Time, known bool) {
	err := at.UnmarshalText(tx.Bucket(bucketState).Get(keyLastReceipt))
	return at, err == nil
}

// advanceLastReceipt stores at as the time of the latest receipt, if it is later than the stored time.
func advanceLastReceipt(tx *bolt.Tx, at time.Time) error {
	last, known := getLastReceipt(tx)
	if !known {
		// The first call of LastReceipt will compute the time from all states.
		return nil
	}
	if !at.After(last) {
		return nil
	}
	return putLastReceipt(tx, at)
}

func putLastReceipt(tx *bolt.Tx, at time.Time) error {
	return tx.Bucket(bucketState).Put(keyLastReceipt, at.AppendFormat(nil, time.RFC3339Nano))
}

// DeleteRefState removes the state of a ref. It is not an error if there is none.
func (s *Store) DeleteRefState(ref string) error {
	if err := checkName("ref", ref); err != nil {
		return err
	}
	err := s.update("meta.ref.delete", func(tx *bolt.Tx) error {
		return tx.Bucket(bucketRefs).Delete([]byte(ref))
	})
	if err != nil {
		return fmt.Errorf("deleting ref state: %w", err)
	}
	return nil
}

// RefStates calls yield for each ref in sorted order, until yield returns false. It reads in batches, so yield
// may use the store. Concurrent changes may or may not be seen.
func (s *Store) RefStates(yield func(ref string, st RefState) bool) error {
	return s.refStates(nil /* prefix */, yield)
}

const (
	// listBatchSize is the number of states that refStates reads in one transaction.
	listBatchSize = 256
	// statesPerPage estimates how many states fit into one page of the database.
	statesPerPage = 8
)

// refAndState is a ref with its state.
type refAndState struct {
	ref   string
	state RefState
}

// refStateScan reads the states of the refs that start with prefix, one batch at a time.
type refStateScan struct {
	prefix []byte
	next   []byte        // the key at which the next batch starts
	batch  []refAndState // the batch that was read last
	done   bool          // true if no refs follow that batch
}

// refStates is like RefStates, but lists only the refs that start with prefix.
func (s *Store) refStates(prefix []byte, yield func(ref string, st RefState) bool) error {
	scan := refStateScan{prefix: prefix, next: prefix, batch: make([]refAndState, 0, listBatchSize)}
	for !scan.done {
		err := s.view("meta.ref.list", func(tx *bolt.Tx) error {
			if err := scan.readBatch(tx); err != nil {
				return err
			}
			// Count the pages that were read, so that their memory is released from time to time.
			s.reads.Add(tx, uint32(len(scan.batch)/statesPerPage))
			return nil
		})
		if err != nil {
			return fmt.Errorf("listing ref states: %w", err)
		}

		// yield runs outside of the transaction, so that it may use the store.
		for _, item := range scan.batch {
			if !yield(item.ref, item.state) {
				return nil
			}
		}
	}
	return nil
}

// readBatch replaces the batch with the next one.
func (scan *refStateScan) readBatch(tx *bolt.Tx) error {
	scan.batch = scan.batch[:0]
	c := tx.Bucket(bucketRefs).Cursor()
	for k, v := c.Seek(scan.next); k != nil && bytes.HasPrefix(k, scan.prefix); k, v = c.Next() {
		if len(scan.batch) == listBatchSize {
			scan.next = slices.Clone(k)
			return nil
		}

		item := refAndState{ref: string(k)}
		if err := decodeRefState(item.ref, v, &item.state); err != nil {
			return err
		}
		scan.batch = append(scan.batch, item)
	}
	scan.done = true
	return nil
}

// Value returns a small value stored by the agent, or ErrNotFound.
func (s *Store) Value(key string) (v []byte, err error) {
	if err := checkName("key", key); err != nil {
		return nil, err
	}

	found := false
	err = s.view("meta.value.get", func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketValues).Get([]byte(key))
		v = bytes.Clone(b)
		found = b != nil
		return nil
	})

	switch {
	case err != nil:
		return nil, fmt.Errorf("reading value: %w", err)
	case !found:
		return nil, fmt.Errorf("%w: value %q", ErrNotFound, key)
	}
	return v, nil
}

// PutValue stores a value of at most MaxValueBytes. A nil value removes the key. The change is durable on
// return.
func (s *Store) PutValue(key string, v []byte) error { return s.PutValues(map[string][]byte{key: v}) }
