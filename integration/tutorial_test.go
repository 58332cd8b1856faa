package integration

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/manual"
)

// The pages show these, and the test uses its own.
const (
	pageHome   = "/home/alice"
	pageSubnet = "127.0.7."
)

// varying matches what differs between two runs. It is removed from the page and from the output before they are compared,
// and so are empty lines and the widths of columns. Besides, "…" on a page stands for any text.
var varying = regexp.MustCompile(strings.Join([]string{
	`\b[0-9a-f]{12,}\b`,                    // digests and tokens
	`\b[0-9a-z]{10}\b`,                     // IDs of rollouts
	`\d{4}-\d\d-\d\d \d\d:\d\d:\d\dZ`,      // times
	`\b(\d+(ms|[dhms]))+\b( ago)?|\bnow\b`, // durations
	`\b[\d.]+ (Ki|Mi)?B\b`,                 // sizes
	`\b[\d.]+[kM]?bps\b|\b(0|unlimited)\b`, // rates, which follow the time of day
	`\brevision \d+( of \d+)?`,             // a rollout takes more revisions if its steps are slow
}, "|"))

// repeatable matches the commands that are run again until their output is that of the page. They only read, or do no
// more the second time.
var repeatable = regexp.MustCompile(`^crane (export|ls|catalog) |--dry-run|^fanoutctl (status|tree|where|why|links|\w+ list|rollout (show|watch)|publish|token create)\b`)

// tokenFlags matches the part of a printed command that a reader copies.
var tokenFlags = regexp.MustCompile(`--token \w+ --authority \S+`)

// step is a command of a page with its output, or a file to save.
type step struct {
	at      string // page and line
	command string
	file    string
	text    string // of the output or the file
}

// pageSteps returns the commands in a page's blocks of the language console, and its files. A comment adds a command that
// the reader does not see, such as one that stops a site.
func pageSteps(t *testing.T, name string) (steps []step) {
	t.Helper()
	page, err := os.ReadFile(filepath.Join("..", "docs", name))
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range manual.Parts(string(page)) {
		at := func(line int) string { return fmt.Sprintf("docs/%s:%d", name, part.Line+line) }
		if hidden, found := strings.CutPrefix(part.Text, "<!-- The test runs: "); found {
			steps = append(steps, step{at: at(0), command: strings.TrimSuffix(hidden, " -->\n"), text: "…\n"})
		} else if part.File() != "" {
			steps = append(steps, step{at: at(0), file: part.File(), text: part.Text})
		} else if part.Language == "console" {
			for i, line := range slices.Collect(strings.Lines(part.Text)) {
				if command, found := strings.CutPrefix(line, "$ "); found {
					steps = append(steps, step{at: at(i + 1), command: strings.TrimSpace(command)})
				} else {
					steps[len(steps)-1].text += line
				}
			}
		}
	}
	if len(steps) == 0 {
		t.Fatalf("docs/%s has no commands", name)
	}
	return steps
}

// sameOutput reports whether a page shows what a command has printed.
func sameOutput(page, printed string) bool {
	constant := func(text string) (out string) {
		for line := range strings.Lines(varying.ReplaceAllString(text, "")) {
			if words := strings.Fields(line); len(words) > 0 {
				out += strings.Join(words, " ") + "\n"
			}
		}
		return out
	}
	pattern := regexp.MustCompile(`(?m)^…\n`).ReplaceAllLiteralString(regexp.QuoteMeta(constant(page)), `(.*\n)*`)
	return regexp.MustCompile("^" + strings.ReplaceAll(pattern, "…", ".*") + "$").MatchString(constant(printed))
}

// session is the shell of somebody who follows a page.
type session struct {
	t      *testing.T
	home   string
	subnet string
	keys   io.Writer
	codes  *os.File // the shell writes the exit code of each command there
	token  string   // the last tokenFlags that a command printed
}

// newSession starts bash with an empty home directory, and with programs in its PATH.
func newSession(t *testing.T, programs string) *session {
	t.Helper()
	// Other tests take their addresses below 127.251.
	s := &session{t: t, home: t.TempDir(), subnet: fmt.Sprintf("127.%d.%d.", 251+rand.IntN(4), rand.IntN(256))}
	cmd := exec.Command("bash", "-o", "pipefail")
	cmd.Dir, cmd.Env = s.home, []string{"HOME=" + s.home, "TZ=UTC", "PATH=" + programs + ":" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	codes, w, err := os.Pipe()
	s.must(err)
	defer w.Close()
	s.codes, cmd.Stdout = codes, w
	s.keys, err = cmd.StdinPipe()
	s.must(err)
	s.must(cmd.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // with the agents
		_ = cmd.Wait()
		_ = codes.Close()
		logs, _ := filepath.Glob(filepath.Join(s.home, "*", "*.log"))
		for _, name := range logs {
			if text, err := os.ReadFile(name); err == nil && t.Failed() {
				t.Logf("%s:\n%s", name, text)
			}
		}
	})
	s.run(`trap 'kill $(jobs -p)' EXIT`) // if this process is killed
	return s
}

func (s *session) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// run types a line, and waits for its end.
func (s *session) run(line string) (stdout, stderr string, code int) {
	s.t.Helper()
	_, err := fmt.Fprintf(s.keys, "{ %s\n} < /dev/null > ~/stdout 2> ~/stderr; echo $?\n", strings.ReplaceAll(line, pageSubnet, s.subnet))
	s.must(errors.Join(err, s.codes.SetReadDeadline(time.Now().Add(2*waitLimit))))
	_, err = fmt.Fscanln(bufio.NewReader(s.codes), &code)
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join(s.home, name))
		s.must(err)
		return strings.NewReplacer(s.home, pageHome, s.subnet, pageSubnet).Replace(string(text))
	}
	if err != nil {
		s.t.Fatalf("%s has not ended: %v\n%s%s", line, err, read("stdout"), read("stderr"))
	}
	return read("stdout"), read("stderr"), code
}

// try runs the command of a step, and compares its standard output with the page.
func (s *session) try(x step) error {
	out, errs, code := s.run(tokenFlags.ReplaceAllLiteralString(x.command, s.token))
	if printed := tokenFlags.FindString(out); printed != "" {
		s.token = printed
	}
	// status exits with 3 if it has found something.
	if code != 0 && (code != 3 || x.command != "fanoutctl status") || !sameOutput(x.text, out) {
		return fmt.Errorf("exit code %d\n--- the page has\n%s--- stdout\n%s--- stderr\n%s", code, x.text, out, errs)
	}
	s.t.Logf("$ %s\n%s", x.command, out) // with -v, to copy to a page
	return nil
}

func (s *session) follow(steps []step) {
	s.t.Helper()
	for _, x := range steps {
		what := x.at + ": " + x.command
		switch {
		case x.file != "":
			dir, _, _ := s.run("pwd")
			dir = strings.Replace(strings.TrimSpace(dir), pageHome, s.home, 1)
			s.must(os.WriteFile(filepath.Join(dir, x.file), []byte(x.text), 0o600))
		case repeatable.MatchString(x.command):
			eventually(s.t, what, func() error { return s.try(x) })
		default:
			if err := s.try(x); err != nil {
				s.t.Fatalf("%s: %v", what, err)
			}
		}
	}
}

// TestTutorial_Long types the commands of docs/start/tutorial.md into a shell, and compares their output with the page. Before
// the tutorial cleans up, the test follows the other pages that use its tree.
func TestTutorial_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	tools := t.TempDir()
	if out, err := exec.Command("go", "build", "-o", tools, "github.com/google/go-containerregistry/cmd/crane").CombinedOutput(); err != nil {
		t.Fatalf("building crane: %v\n%s", err, out)
	}
	tutorial := pageSteps(t, "start/tutorial.md")
	cleanUp := slices.IndexFunc(tutorial, func(x step) bool { return strings.HasPrefix(x.command, "kill ") })
	if cleanUp < 0 {
		t.Fatal("the tutorial does not stop its agents")
	}
	// region.md is the last, because its reader becomes an operator, who may not publish.
	var others []step
	for _, page := range []string{"release/publish.md", "release/release.md", "operate/retention.md", "operate/deletions.md", "operate/region.md"} {
		others = append(others, pageSteps(t, page)...)
	}
	newSession(t, binaries+":"+tools).follow(slices.Insert(tutorial, cleanUp, others...))
}

func TestTutorial_SameOutput(t *testing.T) {
	const page = "rollout zvdar26i3i  running  2s ago\n…\n3 of 3 sites, token …\n"
	for printed, want := range map[string]bool{
		"rollout 24xilchuwg running now\n\n3 of 3 sites, token a\n":        true,
		"rollout 24xilchuwg running 1m05s ago\na\n3 of 3 sites, token a\n": true,
		"rollout 24xilchuwg paused now\n3 of 3 sites, token a\n":           false,
		"rollout 24xilchuwg running now\n2 of 3 sites, token a\n":          false,
		"rollout 24xilchuwg running now\n3 of 3 sites, token a\nmore\n":    false,
		"": false,
	} {
		if sameOutput(page, printed) != want {
			t.Errorf("%q: want %t", printed, want)
		}
	}
}
