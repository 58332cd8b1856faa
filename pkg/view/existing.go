package view

import "strings"

// Existing is the document of `publish --existing --dry-run`.
type Existing struct {
	SchemaVersion int `json:"schemaVersion"`
	// Refs are the images that were in the registry before fanout was installed, and that are not published.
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

// ExistingText reports that n images from before the installation of fanout are not published, and names the
// command that publishes them.
func ExistingText(n uint64) string {
	text := " images were here before fanout and are not published"
	if n == 1 {
		text = " image was here before fanout and is not published"
	}
	return countText(n) + text + "; to publish, run: fanoutctl publish --existing"
}

// existingImagesText returns a line for each site that has unpublished images from before fanout was
// installed.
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
