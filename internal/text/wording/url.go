package wording

import (
	"errors"
	"net/url"
)

// WithoutURL removes the URL from an error of an HTTP client, since the URL may contain a secret.
func WithoutURL(err error) error {
	var urlErr *url.Error
	if errors.As(err, &urlErr) {
		return urlErr.Err
	}
	return err
}
