// Package version has the version number of the source tree, and the version that a build of it reports.
package version

import (
	"runtime/debug"
	"strings"
	"time"
)

// Number is the version of the source tree. Between two released versions, it is the number of the next one
// with the suffix "-dev".
const Number = "0.8.0"

// Commit describes the Git commit from which a program is built. It is the zero value for a build without Git.
type Commit struct {
	Hash  string
	Time  time.Time
	Dirty bool // true if the working tree has uncommitted changes
}

// Version returns the version of a program that is built from this commit.
func (c Commit) Version() string { return c.extend(Number) }

// extend appends the time and the hash of the commit to the number of an unreleased version, and "-dirty" to
// any number if there are uncommitted changes. The time makes builds sortable even in a shallow clone, where
// commits can't be counted. The result is valid as the tag of an image.
func (c Commit) extend(number string) string {
	if strings.HasSuffix(number, "-dev") && c.Hash != "" {
		const shortHashLength = 8
		timestamp := c.Time.UTC().Format("20060102150405")
		shortHash := c.Hash[:min(len(c.Hash), shortHashLength)]
		number += "." + timestamp + ".g" + shortHash
	}
	if c.Dirty {
		number += "-dirty"
	}
	return number
}

// OfProgram returns the version of the running program, based on the commit that "go build" has recorded in
// it.
func OfProgram() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return Number
	}
	return commitOf(info.Settings).Version()
}

// commitOf reads the commit from the build settings of a program.
func commitOf(settings []debug.BuildSetting) (c Commit) {
	for _, s := range settings {
		switch s.Key {
		case "vcs.revision":
			c.Hash = s.Value
		case "vcs.time":
			c.Time, _ = time.Parse(time.RFC3339, s.Value) // Go always writes this format.
		case "vcs.modified":
			c.Dirty = s.Value == "true"
		}
	}
	return c
}
