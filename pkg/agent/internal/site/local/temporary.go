package local

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/internal/registry"
)

// IsTemporary reports whether an error is temporary, and therefore proves nothing about what the registry has
// or allows. Examples are an outage, a rate limit, read-only mode, an ended context, and a pause between
// logins.
func IsTemporary(err error) bool {
	switch {
	case errors.Is(err, registry.ErrUnavailable), errors.Is(err, registry.ErrTooMany), errors.Is(err, registry.ErrReadOnly):
		return true
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return true
	}

	var registryErr *registry.Error
	return errors.As(err, &registryErr) && !registryErr.NextLogin.IsZero()
}
