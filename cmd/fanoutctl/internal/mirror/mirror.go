// Package mirror makes the files with which a container runtime pulls headquarters' image names from other registries.
//
// What runtimes call a mirror is tried first, and then they ask the original registry. That would bypass waves,
// freezes and budgets, so these files replace the original registry instead.
package mirror

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/view"
)

// header begins each file. Write replaces only files that have it.
const header = "# Written by fanoutctl mirror.\n"

// Source is a registry from which nodes pull.
type Source struct {
	Site string `json:"site"`
	URL  string `json:"url"`

	group     string
	host      string // with its port
	embedded  bool
	rules     []rename.Rule
	authority string // PEM; "": those of the node's system
}

// File is a file for the nodes.
type File struct {
	Path    string `json:"path"`
	Content string `json:"content"`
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

	silent string // a site whose settings had to be guessed
}

func (m *Mirror) add(path, content string) { m.Files = append(m.Files, File{path, header + content}) }

func (m *Mirror) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(m.Warnings, text) {
		m.Warnings = append(m.Warnings, text)
	}
}

// Write writes the files below a directory that stands for the root of a node. It writes none if one of them would
// replace a file from elsewhere, or replace a file by a guess.
func (m *Mirror) Write(dir string) error {
	for _, f := range m.Files {
		path := filepath.Join(dir, f.Path)
		old, err := files.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if len(old) > 0 && !bytes.HasPrefix(old, []byte(header)) {
			return fmt.Errorf("%s exists and is not overwritten; move it away, or run the command without --dir and "+
				"merge the two", path)
		}
		if len(old) > 0 && string(old) != f.Content && m.silent != "" {
			return fmt.Errorf("%s is not changed, because %s can't be asked for its settings; try again when it is "+
				"online and upgraded, or use an empty directory", path, m.silent)
		}
		m.warnOfDropped(path, string(old))
	}
	for _, f := range slices.Backward(m.Files) { // a file comes before those that it needs
		path := filepath.Join(dir, f.Path)
		if err := makeDirs(filepath.Dir(path)); err != nil {
			return err
		}
		if err := atomicfile.Replace(path, []byte(f.Content), 0o644); err != nil {
			return err
		}
	}
	m.Dir = dir
	return nil
}

// makeDirs creates the missing directories of a path with mode 0755, whatever the umask is. People copy them to a node
// with scp, which gives the node's /etc the mode of ours.
func makeDirs(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDirs(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755)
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
