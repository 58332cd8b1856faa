package view

import "strings"

// Existing is the document of `publish --existing --dry-run`.
type Existing struct {
	SchemaVersion int `json:"schemaVersion"`
	// Refs are unpublished images from before fanout was installed.
	Refs []string `json:"refs"`
}

// Text returns one line for each ref.
func (e Existing) Text(Style) string {
	if len(e.Refs) == 0 {
		return "All images from before fanout was installed are published.\n"
	}
	var b strings.Builder
	for _, ref := range e.Refs {
		b.WriteString(Clean(ref) + "\n")
	}
	return b.String()
}

// ExistingText says how many images that are older than the agent are not published, and how to publish them.
func ExistingText(n uint64) string {
	text := " images were here before fanout and are not published"
	if n == 1 {
		text = " image was here before fanout and is not published"
	}
	return count(n) + text + "; to publish, run: fanoutctl publish --existing"
}

// existingImagesText returns a line for each site with such images.
func (t Tree) existingImagesText() string {
	var b strings.Builder
	for _, g := range t.Groups {
		for _, m := range g.Members {
			if m.ExistingImages > 0 {
				b.WriteString(Clean(m.Site) + ": " + ExistingText(m.ExistingImages) + "\n")
			}
		}
	}
	return b.String()
}
