// Package mirror generates the files that make a node's container runtime pull from a site's registry,
// although the names of the images still have the host of headquarters.
//
// With the usual mirror setting, a runtime tries the mirror first, and then falls back to the original
// registry. That would bypass waves, freezes and budgets, so these files replace the original registry
// instead.
package mirror

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/view"
)

// Source is the registry of a site from which the nodes pull.
type Source struct {
	Site string `json:"site"`
	URL  string `json:"url"`

	group    string // the path of the site's group
	host     string // the host in URL, with its port
	embedded bool   // whether it is an embedded registry

	// rules are the site's registry.names, under which it stores repositories with other names than headquarters.
	rules []rename.Rule
	// caPEM has the certificates of the registry's CAs. If it is empty, a node uses the CAs of its operating system.
	caPEM string
}

// Mirror is the result of the command "fanoutctl mirror": the files for the nodes, and what else the user must
// know.
type Mirror struct {
	SchemaVersion int    `json:"schemaVersion"`
	Runtime       string `json:"runtime"`

	// Names are the registry hosts, as they appear in the names of images, whose pulls go to the sources.
	Names []string `json:"names"`
	// Projects maps each name of a foreign registry, such as docker.io, to the project in which headquarters
	// keeps its images.
	Projects map[string]string `json:"projects,omitempty"`
	// Sources are the registries from which the nodes pull, in the order in which they are tried.
	Sources []Source `json:"sources"`

	// Files are the files that each node needs.
	Files []File `json:"files"`
	// Dir is the directory below which Write has written the files. It is empty if they were not written.
	Dir string `json:"dir,omitempty"`
	// Steps are instructions for what the user must do on a node besides installing the files.
	Steps    []string `json:"steps"`
	Warnings []string `json:"warnings,omitempty"`

	// unansweredSite is a site that could not be asked for its settings, so that they had to be guessed. It is empty
	// if there is none.
	unansweredSite string
	// account is the pull account with which the nodes log in. It is empty if they have none.
	account string
}

// warn adds a warning, unless the same warning was added before.
func (m *Mirror) warn(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if !slices.Contains(m.Warnings, text) {
		m.Warnings = append(m.Warnings, text)
	}
}

// Text returns the output for a person. It includes the content of the files, or only their paths if they were
// written.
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
		for _, f := range m.Files {
			fmt.Fprintf(&b, "\n==> %s <==\n%s", f.Path, f.Content)
		}
	} else {
		fmt.Fprintf(&b, "\nThese files are now below %s. Each node needs them at these paths:\n", view.Clean(m.Dir))
		for _, f := range m.Files {
			fmt.Fprintf(&b, "  %s\n", f.Path)
		}
	}

	return b.String() + "\n" + strings.Join(m.Steps, "\n") + "\n"
}
