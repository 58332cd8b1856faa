// Package surface lists what users rely on, and lets tests detect when something is removed: commands, flags,
// exit codes, environment variables, configuration keys, JSON keys, HTTP routes, metrics, events, causes,
// protobuf fields, and stored data.
//
// Each list is a text file in testdata. A line has the name of an item and, after a colon, its promises,
// separated by semicolons. `make surface` appends new items for a release. No command removes a line.
package surface

import (
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// appendEnv is the environment variable that makes the tests append new items to the lists.
const appendEnv = "FANOUT_SURFACE_APPEND"

// Items are names that users rely on, each with its promises, such as a type or a default.
type Items map[string][]string

// Add adds promises to an item. An item without promises only has to exist.
func (items Items) Add(name string, promises ...string) {
	for _, p := range promises {
		if !slices.Contains(items[name], p) {
			items[name] = append(items[name], p)
		}
	}
	if len(promises) == 0 && items[name] == nil {
		items[name] = []string{}
	}
}

// Check fails the test for each released item that is missing from now, or no longer keeps a promise.
func Check(t *testing.T, list string, now Items) {
	t.Helper()
	file, released := read(t, list)
	problems := compare(released, now)
	for _, p := range problems {
		t.Errorf("%s (released: internal/testing/surface/testdata/%s.txt)", p, list)
	}
	if len(released) == 0 && os.Getenv(appendEnv) == "" {
		t.Errorf("%s has no items", file)
	}
	if len(problems) > 0 || os.Getenv(appendEnv) == "" {
		return
	}
	if err := os.WriteFile(file, []byte(format(now)), 0o644); err != nil { // now contains everything released
		t.Fatal(err)
	}
}

// Released returns the items of a list.
func Released(t *testing.T, list string) Items {
	t.Helper()
	_, released := read(t, list)
	return released
}

func read(t *testing.T, list string) (file string, released Items) {
	t.Helper()
	file, err := path(list)
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) && os.Getenv(appendEnv) != "" {
		err = nil
	}
	if err != nil {
		t.Fatal(err)
	}
	return file, parse(string(text))
}

// CheckGrid fails the test for each route that integration/testdata/grid.txt lacks: it has who is answered there.
func CheckGrid(t *testing.T, routes iter.Seq[string]) {
	t.Helper()
	root, err := root()
	if err != nil {
		t.Fatal(err)
	}
	grid, err := os.ReadFile(filepath.Join(root, "integration", "testdata", "grid.txt"))
	if err != nil {
		t.Fatal(err)
	}
	for route := range routes {
		if !strings.Contains(string(grid), "\n"+route+" ") {
			t.Errorf("%s: nobody tries who is answered there; add it to gridRoutes in integration", route)
		}
	}
}

// path returns the path of a list.
func path(list string) (string, error) {
	root, err := root()
	return filepath.Join(root, "internal", "testing", "surface", "testdata", list+".txt"), err
}

// root returns the directory of the module. Tests run in the directory of their package.
func root() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
		if filepath.Dir(dir) == dir {
			return "", errors.New("no go.mod above the working directory")
		}
		dir = filepath.Dir(dir)
	}
}

// compare returns a message for each released item that is missing or changed, with the fix.
func compare(released, now Items) (problems []string) {
	for _, name := range slices.Sorted(maps.Keys(released)) {
		promises, ok := now[name]
		if !ok {
			problems = append(problems, fmt.Sprintf(
				"%q was removed, but users rely on it: restore it next to its replacement", name))
			continue
		}
		for _, p := range released[name] {
			if !slices.Contains(promises, p) {
				problems = append(problems, fmt.Sprintf(
					"%q was released with %q and now has %q: restore that, and use another name for the new one",
					name, p, strings.Join(promises, "; ")))
			}
		}
	}
	return problems
}

func parse(text string) Items {
	items := Items{}
	for line := range strings.Lines(text) {
		name, promises, found := strings.Cut(strings.TrimSpace(line), ": ")
		switch {
		case found:
			items.Add(name, strings.Split(promises, "; ")...)
		case name != "":
			items.Add(name)
		}
	}
	return items
}

func format(items Items) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(items)) {
		b.WriteString(name)
		if promises := items[name]; len(promises) > 0 {
			b.WriteString(": " + strings.Join(promises, "; "))
		}
		b.WriteString("\n")
	}
	return b.String()
}
