package view

import "strings"

// RestoredFiles is the document of `restore`, which restores the files of a site from a backup.
type RestoredFiles struct {
	SchemaVersion int `json:"schemaVersion"`
	// Config is the path of the configuration.
	Config string `json:"config"`
	// Written are the files that were missing, and that the command has restored.
	Written []string `json:"written"`
	// Kept are the files that were left alone, although their content differs from the backup.
	Kept []string `json:"kept,omitempty"`
	// Changes describe how the configuration differs from the one in the backup.
	Changes []string `json:"changes,omitempty"`
	// Start is the command that starts the agent. It is empty in a pod, which starts the agent by itself.
	Start string `json:"start"`
	// Next is the command that finishes the restore once the agent runs.
	Next string `json:"next"`
}

// Text returns what was done, and the next steps.
func (r RestoredFiles) Text(Style) string {
	var b strings.Builder
	if len(r.Written) == 0 {
		b.WriteString("no file of the backup is missing\n")
	}
	for _, file := range r.Written {
		b.WriteString("restored " + Clean(file) + "\n")
	}
	for _, file := range r.Kept {
		b.WriteString("kept " + Clean(file) + ", which differs from the backup\n")
	}
	for _, change := range r.Changes {
		b.WriteString(Clean(change) + "\n")
	}

	if r.Start != "" {
		b.WriteString("\nRestore the registry, if you have a copy. Then start the agent:\n  " + Clean(r.Start))
	}
	b.WriteString("\nWhen the agent runs, finish the restore:\n  " + Clean(r.Next) + "\n")
	return b.String()
}
