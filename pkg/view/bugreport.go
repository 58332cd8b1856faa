package view

import (
	"fmt"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// BugReport is the document of `bug-report`.
type BugReport struct {
	SchemaVersion int    `json:"schemaVersion"`
	Site          string `json:"site"`
	File          string `json:"file"`
	Bytes         int64  `json:"bytes"`
}

// Text names the file with the report, and reminds the user to read it before publishing it.
func (d BugReport) Text(Style) string {
	return fmt.Sprintf("Saved the report of %s to %s (%s).\n"+
		"Secrets are removed. It names hosts, images and users, so read it before you publish it.\n",
		d.Site, d.File, phrase.Bytes(d.Bytes))
}
