// Package marks counts what runs of the simulation have reached. A run that passes proves nothing about a situation
// that it has never been in.
package marks

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
)

// Kind is the heading of some marks.
type Kind string

// The kinds. A large batch must reach each mark of the first three.
const (
	Situation Kind = "trees and situations"
	Action    Kind = "actions"
	Pair      Kind = "pairs of actions on one image"
	Excuse    Kind = "excuses"
)

var required = []Kind{Situation, Action, Pair}

// Counts says how often each mark was reached. A run adds zero to all marks that exist, so that the missed ones are known.
type Counts map[Kind]map[string]int

// Add adds n to a mark.
func (c Counts) Add(kind Kind, name string, n int) {
	if c[kind] == nil {
		c[kind] = map[string]int{}
	}
	c[kind][name] += n
}

// Merge adds the counts of another run.
func (c Counts) Merge(other Counts) {
	for kind, counts := range other {
		for name, n := range counts {
			c.Add(kind, name, n)
		}
	}
}

// Reached returns the number of marks of a kind that are not zero.
func (c Counts) Reached(kind Kind) (reached int) {
	for _, n := range c[kind] {
		if n > 0 {
			reached++
		}
	}
	return reached
}

// Missed returns the required marks that are zero. It returns the heading of a kind that has no marks at all.
func (c Counts) Missed() (names []string) {
	for _, kind := range required {
		if len(c[kind]) == 0 {
			names = append(names, string(kind))
		}
		for _, name := range slices.Sorted(maps.Keys(c[kind])) {
			if c[kind][name] == 0 {
				names = append(names, name)
			}
		}
	}
	return names
}

// Print writes all marks for people.
func (c Counts) Print(w io.Writer) {
	for _, kind := range slices.Concat(required, []Kind{Excuse}) {
		fmt.Fprintf(w, "%s, %d of %d:\n", kind, c.Reached(kind), len(c[kind]))
		for _, name := range slices.Sorted(maps.Keys(c[kind])) {
			fmt.Fprintf(w, "%8d  %s\n", c[kind][name], name)
		}
	}
}

// Save writes the counts to a file.
func (c Counts) Save(file string) error {
	content, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return os.WriteFile(file, content, 0o600)
}

// Load reads a file that Save has written.
func Load(file string) (Counts, error) {
	content, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var c Counts
	if err := json.Unmarshal(content, &c); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return c, nil
}
