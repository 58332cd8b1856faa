package wording

import (
	"errors"
	"net/url"
)

// WithoutURL removes the URL from an error of an HTTP client, since the URL may contain a secret.
func WithoutURL(err error) error {
	if e := new(url.Error); errors.As(err, &e) {
		return e.Err
	}
	return err
}
