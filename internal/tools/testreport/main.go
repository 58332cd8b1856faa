// Testreport reads the output of "go test -json". It prints a line for each package and the output of the tests that
// failed, as a plain "go test" does. Other lines pass unchanged. It also appends the tests that were skipped, with
// their reasons, to the file that its argument names. .ci/run uses it.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

const module = "github.com/fanout-io/fanout/"

// logged matches what t.Log and t.Skip print, and captures the message.
var logged = regexp.MustCompile(`(?m)^\s+\w+\.go:\d+: (.*)$`)

// event is a line of "go test -json". Test is empty if it concerns the whole package.
type event struct{ Action, Package, Test, Output string }

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: go test -json PACKAGES | testreport FILE")
		os.Exit(2)
	}
	skipped, err := os.OpenFile(os.Args[1], os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err == nil {
		err = report(os.Stdin, os.Stdout, skipped)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "testreport:", err)
		os.Exit(1)
	}
}

func report(in io.Reader, out, skipped io.Writer) error {
	running := map[string][]byte{} // the output so far, by package and test
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil || e.Action == "" {
			fmt.Fprintln(out, lines.Text())
			continue
		}
		name := strings.TrimPrefix(e.Package, module) + " " + e.Test
		switch {
		case e.Output == "PASS\n", strings.HasPrefix(e.Output, "=== "): // only "go test -v" prints these
		case e.Test == "":
			fmt.Fprint(out, e.Output)
		case e.Action == "output":
			running[name] = append(running[name], e.Output...)
		case e.Action == "run", e.Action == "cont": // a crash may leave no output, so the name must do
			if _, listed := running[name]; !listed {
				running[name] = nil
			}
		case e.Action == "pass", e.Action == "pause" && len(running[name]) == 0:
			delete(running, name)
		case e.Action == "fail":
			fmt.Fprintf(out, "%s", running[name])
			delete(running, name)
		case e.Action == "skip":
			fmt.Fprintf(skipped, "%s: %s\n", name, lastMessage(running[name]))
			delete(running, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(running)) { // after a crash or a timeout
		fmt.Fprintf(out, "--- did not end: %s\n%s", name, running[name])
	}
	return lines.Err()
}

func lastMessage(output []byte) string {
	messages := logged.FindAllSubmatch(output, -1)
	if len(messages) == 0 {
		return "it gave no reason"
	}
	return string(messages[len(messages)-1][1])
}
