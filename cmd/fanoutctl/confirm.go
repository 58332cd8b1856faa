package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/text/advice"
)

// errNotConfirmed means that the user did not confirm.
var errNotConfirmed = errors.New("not confirmed")

// confirm asks a yes-or-no question on the terminal, and returns nil if the answer is yes. For any other
// answer it returns an error that wraps errNotConfirmed and has declinedText as its message.
func (a *app) confirm(ctx context.Context, question, declinedText string) error {
	fmt.Fprintf(a.stderr, "\n%s [y/N] ", question)
	answer, err := a.readLine(ctx)
	if err != nil && ctx.Err() != nil {
		return err
	}

	answer = strings.ToLower(answer)
	if answer == "y" || answer == "yes" {
		return nil
	}
	return &advice.Error{What: declinedText, Err: errNotConfirmed}
}
