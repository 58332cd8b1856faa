package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/app/install/terminal"
	"github.com/fanout-io/fanout/internal/text/advice"
)

// maxAnswerLength is the maximum length of an answer, in bytes. The rest of a longer line is discarded.
const maxAnswerLength = 4096

// readLine reads a line from the terminal, and returns it without the line break and the surrounding spaces.
// It returns io.EOF if the input ends before a line begins. It stops waiting when ctx ends.
func (a *app) readLine(ctx context.Context) (string, error) {
	return terminal.Await(ctx, a.stderr, func() (string, error) { return readLineUnbuffered(a.stdin) })
}

// readLineUnbuffered implements readLine. It reads single bytes, so that the following lines stay in r.
func readLineUnbuffered(r io.Reader) (string, error) {
	var line []byte
	b := make([]byte, 1)
	for {
		n, err := r.Read(b)
		if n > 0 && b[0] == '\n' {
			break
		}
		if err != nil {
			if len(line) > 0 {
				break // The last line needs no line break.
			}
			return "", err
		}
		if n > 0 && len(line) < maxAnswerLength {
			line = append(line, b[0])
		}
	}
	return strings.TrimSpace(string(line)), nil
}

// askQuestion asks a question on the terminal, and repeats it until validate accepts the answer. An empty
// answer stands for defaultAnswer.
func (a *app) askQuestion(ctx context.Context, text, defaultAnswer string, validate func(string) error) (string, error) {
	if defaultAnswer != "" {
		text += " [" + defaultAnswer + "]"
	}

	for {
		fmt.Fprint(a.stderr, screen.Clean(text)+": ")
		line, err := a.readLine(ctx)
		if errors.Is(err, io.EOF) {
			fmt.Fprintln(a.stderr)
			return "", &advice.Error{What: "the question has no answer, so nothing was changed", Err: err}
		}
		if err != nil {
			return "", err
		}

		answer := cmp.Or(line, defaultAnswer)
		if err := validate(answer); err != nil {
			fmt.Fprintln(a.stderr, screen.Clean(err.Error()))
			continue
		}
		return answer, nil
	}
}

// askSecret asks for a password, which the terminal does not display. The result is empty if the user enters
// none.
func (a *app) askSecret(ctx context.Context, text string) (string, error) {
	fmt.Fprint(a.stderr, screen.Clean(text)+": ")
	f, ok := a.stdin.(*os.File)
	if !ok {
		// The input is no terminal, so there is no echo to turn off.
		return a.readLine(ctx)
	}
	return terminal.ReadSecret(ctx, f, a.stderr)
}
