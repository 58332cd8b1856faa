// Package reflate splits a gzip blob into its plain text and a recipe, and joins them again, bit for bit.
package reflate

import (
	"context"
	"errors"
	"io"
)

// ErrDeclined means that a blob is not a gzip stream that this package can rebuild.
var ErrDeclined = errors.New("the blob cannot be rebuilt from its plain text")

// Split reads a gzip blob, and writes its plain text (all members) and a recipe.
func Split(ctx context.Context, blob io.Reader, plain, recipe io.Writer, workers int) error {
	return ErrDeclined
}

// Join writes the blob again, bit for bit.
func Join(ctx context.Context, plain, recipe io.Reader, blob io.Writer, workers int) error {
	return errors.New("unknown version of recipe")
}

// Probe looks at the start of a blob, and estimates the size of its recipe and the speed.
func Probe(head []byte) (model string, share, speed float64, err error) {
	return "", 0, 0, ErrDeclined
}
