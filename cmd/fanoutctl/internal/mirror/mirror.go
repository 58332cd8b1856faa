// Package mirror makes the files with which a container runtime pulls headquarters' image names from other registries.
//
// What runtimes call a mirror is tried first, and then they ask the original registry. That would bypass waves,
// freezes and budgets, so these files replace the original registry instead.
package mirror

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/view"
)

// Source is a registry from which nodes pull.
type Source struct {
	Site string `json:"site"`
	URL  string `json:"url"`

	group    string
	host     string // with its port
	embedded bool
	rules    []rename.Rule
	caPEM    string // PEM; "": those of the node's system
}

// Mirror is the document of `mirror`.
type Mirror struct {
	SchemaVersion int    `json:"schemaVersion"`
	Runtime       string `json:"runtime"`
	// Names are the registries in the names of images.
	Names []string `json:"names"`
	// Projects has, for the names of foreign registries, the project in which headquarters keeps their images.
	Projects map[string]string `json:"projects,omitempty"`
	// Sources are tried in this order.
	Sources []Source `json:"sources"`
	Files   []File   `json:"files"`
	// Dir is the directory below which the files were written; empty: they were not.
	Dir string `json:"dir,omitempty"`
	// Steps are what else a node needs.
	Steps    []string `json:"steps"`
	Warnings []string `json:"warnings,omitempty"`

	guessedSite string // a site whose settings had to be guessed
	account     string // with which the nodes log in; empty: none
}

func (m *Mirror) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(m.Warnings, text) {
		m.Warnings = append(m.Warnings, text)
	}
}

// Text shows the files, or where they were written.
func (m *Mirror) Text(view.Style) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Nodes pull the images of %s only from:\n", strings.Join(m.Names, ", "))
	for _, s := range m.Sources {
		fmt.Fprintf(&b, "  %s (%s)\n", s.URL, view.Clean(s.Site))
	}
	for _, name := range m.Names {
		if project := m.Projects[name]; project != "" {
			fmt.Fprintf(&b, "They get %s/NAME from the repository %s/NAME.\n", name, project)
		}
	}
	if m.Dir == "" {
		b.WriteString("\nPut these files on each node, or write them with --script or --dir:\n")
	} else {
		fmt.Fprintf(&b, "\nThese files are now below %s. Each node needs them at these paths:\n", view.Clean(m.Dir))
	}
	for _, f := range m.Files {
		if m.Dir == "" {
			fmt.Fprintf(&b, "\n==> %s <==\n%s", f.Path, f.Content)
		} else {
			fmt.Fprintf(&b, "  %s\n", f.Path)
		}
	}
	return b.String() + "\n" + strings.Join(m.Steps, "\n") + "\n"
}
