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
	// columns is the width of the demo's text.
	columns = 80
	// maxAttempts is how often a command is tried. On a busy machine, a command may fail because of an election.
	maxAttempts = 5

	// readingTimePerChar is the time that the user gets to read each character of a paragraph.
	readingTimePerChar = 35 * time.Millisecond
	// outputPause is the time that the user gets to read the output of a command.
	outputPause = 3 * time.Second
	// pollInterval is the time between two checks of waitUntil.
	pollInterval = 200 * time.Millisecond
)

// stage is where the story, the demo's guided tour, is played: it prints the texts and runs the commands of
// fanoutctl. The first error cancels ctx, and after that the methods do nothing. So the code of the story
// needs no error checks.
type stage struct {
	Options // provides Out, Screen, Story and Run
	*Fabric // the demo's sites

	ctx  context.Context
	fail context.CancelCauseFunc // cancels ctx with an error

	targetFlag string // the flag --context or --server, with which commands reach the demo's agent
	link       *link  // the link between Shenzhen and its parent
}

// failOnError ends the story if err is not nil.
func (s *stage) failOnError(err error) {
	if err != nil {
		s.fail(err)
	}
}

// Write implements io.Writer, so that commands can print their output through the stage. It breaks lines that
// are too long, so p must consist of whole lines.
func (s *stage) Write(p []byte) (int, error) {
	s.print(view.Fit(string(p), columns))
	return len(p), nil
}

func (s *stage) print(text string) {
	if s.ctx.Err() == nil {
		_, err := io.WriteString(s.Out, text)
		s.failOnError(err)
	}
}

// wrapText breaks a text into lines, and joins them with separator.
func wrapText(text, separator string) string {
	const (
		width     = columns - 2 // leaves room for the " \" that continues a shell command
		lineBreak = "\n    "    // what view.Fit inserts where it breaks a line
	)
	return strings.ReplaceAll(view.Fit(text, width), lineBreak, separator)
}

// say prints a paragraph, and gives the user time to read it.
func (s *stage) say(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	s.print("\n" + wrapText(text, "\n") + "\n")
	s.pause(time.Duration(len(text)) * readingTimePerChar)
}

// pause gives the user time to read. It waits only if the story is displayed on a terminal.
func (s *stage) pause(d time.Duration) {
	if s.Story && s.Screen.Terminal {
		_ = wait.For(s.ctx, d) // runStory reports it if ctx has ended
	}
}

func (s *stage) bold(text string) string {
	if s.Screen.Color {
		return "\x1b[1m" + text + "\x1b[0m"
	}
	return text
}

// chapter prints the heading of a chapter.
func (s *stage) chapter(title string) {
	s.print("\n\n" + s.bold(title) + "\n" + strings.Repeat("=", len(title)) + "\n")
}

// showCommand prints a command of fanoutctl, runs it, and prints its output. It returns how long the command
// took, without the pause that follows it.
func (s *stage) showCommand(command string) time.Duration {
	s.printPrompt(command)
	out, caps := s.commandOutput()

	began := time.Now()
	s.runWithRetries(out, caps, strings.Fields(command))
	took := time.Since(began)

	s.pause(outputPause)
	return took
}

// showFailingCommand is like showCommand, for a command that must fail. It runs the command only once, and
// also prints its error.
func (s *stage) showFailingCommand(command string) {
	s.printPrompt(command)
	out, caps := s.commandOutput()

	err := s.Run(s.ctx, out, caps, strings.Fields(s.targetFlag+" "+command))
	if err == nil {
		// This ends the story, so nothing more is printed.
		s.fail(fmt.Errorf("fanoutctl %s has succeeded, but should have failed", command))
	}
	fmt.Fprintf(s, "Error: %v\n", err)
	s.pause(outputPause)
}

// printPrompt prints a command as if the user had typed it.
func (s *stage) printPrompt(command string) {
	line := "$ fanoutctl " + s.targetFlag + " " + command
	s.print("\n" + s.bold(wrapText(line, " \\\n    ")) + "\n")
}

// commandOutput returns the writer for a command's output, and the capabilities of that writer.
func (s *stage) commandOutput() (io.Writer, screen.Caps) {
	if s.Screen.Terminal {
		return s.Out, s.Screen
	}

	// In a file or a pipe, the output gets the demo's width and no colors. It passes through stage.Write, which
	// breaks long lines.
	caps := screen.Fixed(columns, 0 /* height */, false /* color */)
	caps.Terminal = false // Fixed describes a terminal
	return s, caps
}

// runQuietly runs a command of fanoutctl, and prints neither the command nor its output.
func (s *stage) runQuietly(args ...string) { s.runWithRetries(io.Discard, screen.Caps{}, args) }

// runJSON runs a command of fanoutctl with "-o json", and returns the decoded output.
func runJSON[T any](s *stage, args ...string) (doc T) {
	var out bytes.Buffer
	s.runWithRetries(&out, screen.Caps{}, append(args, "-o", "json"))

	// Each attempt may have printed a document. The last document counts.
	decoder := json.NewDecoder(&out)
	for s.ctx.Err() == nil && decoder.More() {
		var next T
		s.failOnError(decoder.Decode(&next))
		doc = next
	}
	return doc
}

// runWithRetries runs a command of fanoutctl at the demo's agent until it succeeds, with growing pauses
// between the attempts. After maxAttempts failures, it ends the story.
func (s *stage) runWithRetries(out io.Writer, caps screen.Caps, args []string) {
	for attempt := 1; s.ctx.Err() == nil; attempt++ {
		err := s.Run(s.ctx, out, caps, append(strings.Fields(s.targetFlag), args...))
		if err == nil {
			return
		}
		if attempt == maxAttempts {
			s.fail(fmt.Errorf("fanoutctl %s: %w", strings.Join(args, " "), err))
			return
		}
		_ = wait.For(s.ctx, time.Second<<attempt) // the loop checks ctx
	}
}

// waitUntil waits until done returns true, or the story has ended.
func (s *stage) waitUntil(done func() bool) {
	for !done() {
		if wait.For(s.ctx, pollInterval) != nil {
			return
		}
	}
}

// programCommand returns the word with which a shell in any directory calls this program. That is "fanoutctl"
// if PATH leads to this program, and otherwise the program's path.
func programCommand() string {
	path, err := os.Executable()
	if err != nil {
		return os.Args[0]
	}
	if isFanoutctlInPath(path) {
		return "fanoutctl"
	}

	// Put a backslash before each character that a shell might interpret.
	return regexp.MustCompile(`[^\pL\d_./-]`).ReplaceAllString(path, `\$0`)
}

// isFanoutctlInPath reports whether the file at path is the program that PATH gives for "fanoutctl".
func isFanoutctlInPath(path string) bool {
	found, _ := exec.LookPath("fanoutctl") // if there is none, found is empty and its Stat fails
	pathInfo, pathErr := os.Stat(path)
	foundInfo, foundErr := os.Stat(found)
	return pathErr == nil && foundErr == nil && os.SameFile(pathInfo, foundInfo)
}
