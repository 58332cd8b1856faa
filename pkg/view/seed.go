package view

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// These constants limit the lists in the text of a Seed. The JSON document has the complete lists.
const (
	// maxSeedProblems limits the number of problems, and also the number of notes.
	maxSeedProblems = 100
	maxSeedRefs     = 10
)

// Seed is the document of `seed export` and `seed import`. These commands write and read a seed disk, which
// carries images to a site in place of its network link.
type Seed struct {
	SchemaVersion int    `json:"schemaVersion"`
	Dir           string `json:"dir"`

	// Group is the group for which an export writes the disk. It is empty for an import.
	Group string `json:"group,omitempty"`
	// ImportedAt is the group that imported the disk. WrittenFor lists the groups for which the disk was
	// written, if the disk names any.
	ImportedAt string   `json:"importedAt,omitempty"`
	WrittenFor []string `json:"writtenFor,omitempty"`
	// OtherGroup means that ImportedAt is neither a group in WrittenFor nor below such a group.
	OtherGroup bool `json:"otherGroup,omitempty"`

	// Copied counts the blobs that were written to the disk, or imported from it.
	Copied SeedBlobs `json:"copied"`
	// Present counts the blobs that were already on the disk before an export.
	Present SeedBlobs `json:"present"`
	// Left counts the blobs that did not fit on the disk, or that are still missing after an import.
	Left SeedBlobs `json:"left"`
	// LeftRefs lists the refs that need the blobs in Left. A blob that several refs share counts for the newest
	// of them.
	LeftRefs []string `json:"leftRefs"`

	Problems []SeedProblem `json:"problems"`
	// Notes are sentences about what an export found on the disks, such as damaged files.
	Notes []string `json:"notes,omitempty"`
}

// SeedBlobs is a number of blobs and their total size.
type SeedBlobs struct {
	Blobs int   `json:"blobs"`
	Bytes int64 `json:"bytes"`
}

func (b SeedBlobs) text() string { return Plural(b.Blobs, "blob") + " (" + Bytes(b.Bytes) + ")" }

// SeedProblem describes content that could not be copied.
type SeedProblem struct {
	Ref string `json:"ref"`
	// Blob is a digest or the name of a file. It is empty if the problem concerns the whole ref.
	Blob   string `json:"blob,omitempty"`
	Reason string `json:"reason"`
}

// Text lists the problems and notes, and then reports what was copied and what is left.
func (s Seed) Text(Style) string {
	var lines []string
	addLine := func(format string, args ...any) {
		lines = append(lines, Clean(fmt.Sprintf(format, args...)))
	}

	for _, p := range s.Problems[:min(len(s.Problems), maxSeedProblems)] {
		addLine("%s: %s", strings.TrimSuffix(p.Ref+": "+p.Blob, ": "), p.Reason)
	}
	if more := len(s.Problems) - maxSeedProblems; more > 0 {
		addLine("... and %d more; -o json lists all.", more)
	}

	for _, note := range s.Notes[:min(len(s.Notes), maxSeedProblems)] {
		addLine("%s", note)
	}
	if more := len(s.Notes) - maxSeedProblems; more > 0 {
		addLine("... and %d more; -o json lists all.", more)
	}

	remainingText := s.Left.text() + " of " + phrase.List(s.LeftRefs, maxSeedRefs)
	isImport := s.Group == ""
	if isImport {
		addLine("Imported %s from %s into %s.", s.Copied.text(), s.Dir, cmp.Or(s.ImportedAt, "the agent's group"))
		groups := strings.Join(s.WrittenFor, ", ")
		if s.OtherGroup {
			addLine("The disk was written for %s: it has to be imported there.", groups)
		} else if groups != "" {
			addLine("The disk was written for %s.", groups)
		}
		if s.Left.Blobs > 0 {
			addLine("Still to come over the link, or from another disk: %s.", remainingText)
		} else if len(s.Problems) == 0 && !s.OtherGroup {
			addLine("No blob has to come over the link.")
		}
		return strings.Join(lines, "\n") + "\n"
	}

	addLine("Wrote %s for %s to %s.", s.Copied.text(), s.Group, s.Dir)
	if s.Present.Blobs > 0 {
		addLine("The disk already had %s.", s.Present.text())
	}
	if s.Left.Blobs > 0 {
		addLine("There was no space for %s.", remainingText)
	} else if len(s.Problems) == 0 {
		addLine("The group lacks nothing else.")
	}
	return strings.Join(lines, "\n") + "\n"
}
