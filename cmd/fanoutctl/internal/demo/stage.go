package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/view"
)

const (
	columns = 80
	// maxAttempts is how often a command is tried. On a busy machine, one may meet an election.
	maxAttempts = 5
)

// stage prints texts and runs commands. After the first error its methods do nothing, so a story needs no checks.
type stage struct {
	Options
	*Fabric
	ctx        context.Context
	fail       context.CancelCauseFunc // ends ctx
	targetFlag string                  // the flag that names the demo's agent
	link       *link                   // of Shenzhen
}

func (s *stage) check(err error) {
	if err != nil {
		s.fail(err)
	}
}

// Write prints whole lines, and breaks those that are too long.
func (s *stage) Write(p []byte) (int, error) {
	s.print(view.Fit(string(p), columns))
	return len(p), nil
}

func (s *stage) print(text string) {
	if s.ctx.Err() == nil {
		_, err := io.WriteString(s.Out, text)
		s.check(err)
	}
}

// wrapText breaks a text into lines, and puts a separator between them. It may add two columns to a line.
func wrapText(text, separator string) string {
	return strings.ReplaceAll(view.Fit(text, columns-2), "\n    ", separator)
}

// say prints a paragraph, and gives the user time to read it.
func (s *stage) say(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	s.print("\n" + wrapText(text, "\n") + "\n")
	s.pause(time.Duration(len(text)) * 35 * time.Millisecond)
}

func (s *stage) pause(d time.Duration) {
	if s.Story && s.Screen.Terminal {
		_ = wait.For(s.ctx, d) // the end of ctx is reported at the end of the story
	}
}

func (s *stage) bold(text string) string {
	if s.Screen.Color {
		return "\x1b[1m" + text + "\x1b[0m"
	}
	return text
}

func (s *stage) chapter(title string) {
	s.print("\n\n" + s.bold(title) + "\n" + strings.Repeat("=", len(title)) + "\n")
}

// showCommand prints a command, and runs it with its output. It returns how long the command took.
func (s *stage) showCommand(command string) time.Duration {
	out, caps := s.printPrompt(command)
	began := time.Now()
	s.runWithRetries(out, caps, strings.Fields(command))
	defer s.pause(3 * time.Second)
	return time.Since(began)
}

// showFailingCommand is show for a command that must fail. It prints the error, too.
func (s *stage) showFailingCommand(command string) {
	out, caps := s.printPrompt(command)
	err := s.Run(s.ctx, out, caps, strings.Fields(s.targetFlag+" "+command))
	if err == nil {
		s.fail(fmt.Errorf("fanoutctl %s has succeeded, but should have failed", command))
	}
	fmt.Fprintf(s, "Error: %v\n", err)
	s.pause(3 * time.Second)
}

// printPrompt prints a command, and returns where its output goes.
func (s *stage) printPrompt(command string) (io.Writer, screen.Caps) {
	s.print("\n" + s.bold(wrapText("$ fanoutctl "+s.targetFlag+" "+command, " \\\n    ")) + "\n")
	if s.Screen.Terminal {
		return s.Out, s.Screen
	}
	caps := screen.Fixed(columns, 0, false)
	caps.Terminal = false
	return s, caps
}

// runQuietly runs a command without showing it.
func (s *stage) runQuietly(args ...string) { s.runWithRetries(io.Discard, screen.Caps{}, args) }

// runJSON decodes the document that a command prints.
func runJSON[T any](s *stage, args ...string) (doc T) {
	var out bytes.Buffer
	s.runWithRetries(&out, screen.Caps{}, append(args, "-o", "json"))
	for docs := json.NewDecoder(&out); s.ctx.Err() == nil && docs.More(); { // each attempt may have printed one
		doc = *new(T)
		s.check(docs.Decode(&doc))
	}
	return doc
}

func (s *stage) runWithRetries(out io.Writer, caps screen.Caps, args []string) {
	for attempt := 1; s.ctx.Err() == nil; attempt++ {
		err := s.Run(s.ctx, out, caps, append(strings.Fields(s.targetFlag), args...))
		if err == nil {
			return
		}
		if attempt == maxAttempts {
			s.fail(fmt.Errorf("fanoutctl %s: %w", strings.Join(args, " "), err))
		}
		_ = wait.For(s.ctx, time.Second<<attempt) // the loop checks ctx
	}
}

// waitUntil waits for a condition.
func (s *stage) waitUntil(done func() bool) {
	for !done() && wait.For(s.ctx, 200*time.Millisecond) == nil {
	}
}

// programCommand returns how a shell in any directory calls this program.
func programCommand() string {
	path, err := os.Executable()
	if err != nil {
		return os.Args[0]
	}
	found, _ := exec.LookPath("fanoutctl")
	self, _ := os.Stat(path)
	if other, err := os.Stat(found); err == nil && os.SameFile(self, other) {
		return "fanoutctl"
	}
	return regexp.MustCompile(`[^\pL\d_./-]`).ReplaceAllString(path, `\$0`)
}
