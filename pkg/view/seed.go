package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// These constants limit the lists in the text of a Seed. The JSON document has the complete lists.
const (
	// maxSeedListLines limits the list of problems, and also the list of notes.
	maxSeedListLines = 100
	maxSeedRefs      = 10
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
	// Left counts the blobs that remain to be copied. They did not fit on the disk, or are still missing after an
	// import.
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
	lines := slices.Concat(shortenSeedList(s.problemLines()), shortenSeedList(s.Notes))

	isImport := s.Group == ""
	if isImport {
		lines = append(lines, s.importLines()...)
	} else {
		lines = append(lines, s.exportLines()...)
	}

	var b strings.Builder
	for _, line := range lines {
		b.WriteString(Clean(line) + "\n")
	}
	return b.String()
}

// problemLines returns a line for each problem.
func (s Seed) problemLines() (lines []string) {
	for _, p := range s.Problems {
		subject := strings.TrimSuffix(p.Ref+": "+p.Blob, ": ")
		lines = append(lines, fmt.Sprintf("%s: %s", subject, p.Reason))
	}
	return lines
}

// shortenSeedList returns the first maxSeedListLines lines, and a line that counts the others if there are any.
func shortenSeedList(lines []string) []string {
	if len(lines) <= maxSeedListLines {
		return lines
	}
	more := fmt.Sprintf("... and %d more; -o json lists all.", len(lines)-maxSeedListLines)
	return append(slices.Clone(lines[:maxSeedListLines]), more)
}

// importLines reports what was imported, for which groups the disk was written, and what is still missing.
func (s Seed) importLines() []string {
	importer := cmp.Or(s.ImportedAt, "the agent's group")
	lines := []string{fmt.Sprintf("Imported %s from %s into %s.", s.Copied.text(), s.Dir, importer)}

	groups := strings.Join(s.WrittenFor, ", ")
	if s.OtherGroup {
		lines = append(lines, fmt.Sprintf("The disk was written for %s: it has to be imported there.", groups))
	} else if groups != "" {
		lines = append(lines, fmt.Sprintf("The disk was written for %s.", groups))
	}

	if s.Left.Blobs > 0 {
		lines = append(lines, fmt.Sprintf("Still to come over the link, or from another disk: %s.", s.leftText()))
	} else if len(s.Problems) == 0 && !s.OtherGroup {
		lines = append(lines, "No blob has to come over the link.")
	}
	return lines
}

// exportLines reports what was written, what the disk already had, and what did not fit.
func (s Seed) exportLines() []string {
	lines := []string{fmt.Sprintf("Wrote %s for %s to %s.", s.Copied.text(), s.Group, s.Dir)}
	if s.Present.Blobs > 0 {
		lines = append(lines, fmt.Sprintf("The disk already had %s.", s.Present.text()))
	}

	if s.Left.Blobs > 0 {
		lines = append(lines, fmt.Sprintf("There was no space for %s.", s.leftText()))
	} else if len(s.Problems) == 0 {
		lines = append(lines, "The group lacks nothing else.")
	}
	return lines
}

// leftText counts the blobs that remain to be copied, and names the refs that need them.
func (s Seed) leftText() string {
	return s.Left.text() + " of " + phrase.List(s.LeftRefs, maxSeedRefs)
}
