package naming

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/pkg/store"
)

// ErrDamagedValue means that a value in the store can't be decoded.
var ErrDamagedValue = errors.New("a value in the store is damaged")

// Store wraps the site's store, so that callers can pass the repository names of the catalog. Each method
// below that takes a repository translates its name, and then calls the method of the same name of
// store.Store. All data is thus stored under the names in the registry, so it stays correct when
// registry.names changes.
type Store struct {
	*store.Store
	// Name returns the name that a repository of the catalog has in the registry.
	Name func(repo string) string
}

func (s Store) AddBlobs(repo string, digests ...string) error {
	return s.Store.AddBlobs(s.Name(repo), digests...)
}

func (s Store) AddSizedBlobs(repo string, sizes map[string]int64) error {
	return s.Store.AddSizedBlobs(s.Name(repo), sizes)
}

func (s Store) HasBlob(repo, digest string) (bool, error) {
	return s.Store.HasBlob(s.Name(repo), digest)
}

func (s Store) BlobSize(repo, digest string) (int64, bool, error) {
	return s.Store.BlobSize(s.Name(repo), digest)
}

func (s Store) MarkManifests(repo string, mark store.Mark, digests ...string) error {
	return s.Store.MarkManifests(s.Name(repo), mark, digests...)
}

func (s Store) Marked(repo string, mark store.Mark, digest string) (bool, error) {
	return s.Store.Marked(s.Name(repo), mark, digest)
}

func (s Store) MayHold(repo, digest string) (bool, error) {
	return s.Store.MayHold(s.Name(repo), digest)
}

func (s Store) Forget(repo string, digests ...string) error {
	return s.Store.Forget(s.Name(repo), digests...)
}

// ReadValue decodes the JSON value with the given key into v. If the key does not exist, it leaves v unchanged
// and returns nil. If the value can't be decoded, the error wraps ErrDamagedValue.
func (s Store) ReadValue(key string, v any) error {
	b, err := s.Value(key)
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}

	if err := json.Unmarshal(b, v); err != nil {
		return fmt.Errorf("%w: %q: %w", ErrDamagedValue, key, err)
	}
	return nil
}

// WriteValue writes a value to the store as JSON.
func (s Store) WriteValue(key string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return s.PutValue(key, b)
}
