// Package version has the version number of the source tree, and the version that a build of it reports.
package version

import (
	"runtime/debug"
	"strings"
	"time"
)

// Number is the version of the source tree. Between releases, it is that of the next one with "-dev".
const Number = "0.8.0-dev"

// Commit is what Git says of the source of a build. It is zero without Git.
type Commit struct {
	Hash  string
	Time  time.Time
	Dirty bool // there are uncommitted changes
}

// Version returns the version of a build from the commit.
func (c Commit) Version() string { return c.extend(Number) }

// extend adds the commit to the number of an unreleased version. Its time sorts the builds also in a shallow clone, where
// commits can't be counted. The result is valid as the tag of an image.
func (c Commit) extend(number string) string {
	if strings.HasSuffix(number, "-dev") && c.Hash != "" {
		number += "." + c.Time.UTC().Format("20060102150405") + ".g" + c.Hash[:min(len(c.Hash), 8)]
	}
	if c.Dirty {
		number += "-dirty"
	}
	return number
}

// OfProgram returns the version of the running program, by the commit that "go build" has recorded in it.
func OfProgram() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return Number
	}
	return commitOf(info.Settings).Version()
}

func commitOf(settings []debug.BuildSetting) (c Commit) {
	for _, s := range settings {
		switch s.Key {
		case "vcs.revision":
			c.Hash = s.Value
		case "vcs.time":
			c.Time, _ = time.Parse(time.RFC3339, s.Value) // Go writes it so
		case "vcs.modified":
			c.Dirty = s.Value == "true"
		}
	}
	return c
}
