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

// Await calls read and returns its result, or returns an error as soon as ctx ends. In that case it writes a
// newline to out, where the question was printed.
//
// A read from a terminal can't be canceled, so the goroutine that calls read stays blocked. That does no harm,
// since the process ends soon when nothing waits for the answer.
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

// ReadSecret reads a password from the terminal in, without displaying it. It returns "" if the user enters
// none.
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
	if ctx.Err() != nil {
		// ReadPassword has switched off the terminal's echo. It may still be blocked, so restore the echo here.
		return "", errors.Join(context.Cause(ctx), term.Restore(fd, savedState))
	}
	if errors.Is(err, io.EOF) {
		return "", nil
	}
	return secret, err
}
