// Package terminal reads answers from a terminal, in a way that a signal can interrupt.
package terminal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"
)

// Await returns what read returns, or an error when ctx ends. Reading from a terminal can't be canceled; the process
// ends soon if nothing waits for the answer. The question was written to out.
func Await(ctx context.Context, out io.Writer, read func() (string, error)) (string, error) {
	type answer struct {
		text string
		err  error
	}
	done := make(chan answer, 1)
	go func() {
		text, err := read()
		done <- answer{text, err}
	}()

	select {
	case <-ctx.Done():
		fmt.Fprintln(out)
		return "", context.Cause(ctx)
	case r := <-done:
		return r.text, r.err
	}
}

// ReadSecret reads a password, which the terminal does not show. It is empty if the user gives none.
func ReadSecret(ctx context.Context, in *os.File, out io.Writer) (string, error) {
	fd := int(in.Fd())
	savedState, err := term.GetState(fd)
	if err != nil {
		return "", err
	}

	secret, err := Await(ctx, out, func() (string, error) {
		b, err := term.ReadPassword(fd)
		fmt.Fprintln(out)
		return string(b), err
	})
	if ctx.Err() != nil { // nobody else switches the echo on again
		return "", errors.Join(context.Cause(ctx), term.Restore(fd, savedState))
	}
	if errors.Is(err, io.EOF) {
		return "", nil
	}
	return secret, err
}
