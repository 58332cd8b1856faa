package replication

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/view"
)

// RuleSource is the part of *harbor.Client that Import uses.
type RuleSource interface {
	URL() string
	ExternalURL(ctx context.Context) (string, error)
	Policies(ctx context.Context) ([]harbor.Policy, error)
	Registries(ctx context.Context) ([]harbor.Registry, error)
	Repositories(ctx context.Context) ([]string, error)
}

// Import converts the replication rules of one or more Harbors into fanout's settings, and writes one file for
// each site into dir. If any of these files already exists, it writes nothing.
func Import[S RuleSource](ctx context.Context, dir string, sources []S) (doc view.ImportedRules, err error) {
	harbors := make([]rules.Harbor, len(sources))
	for i, source := range sources {
		if harbors[i], err = readRules(ctx, source); err != nil {
			return doc, err
		}
	}

	// Paths inside the files must be absolute, because the files are read later, perhaps from another working
	// directory. The result for the user keeps dir as it was given.
	absolute, err := filepath.Abs(dir)
	if err != nil {
		return doc, err
	}
	files, err := rules.ConvertInto(absolute, harbors)
	if errors.Is(err, rules.ErrNoRules) {
		return doc, &advice.Error{
			What: err.Error(),
			Hint: "If other Harbors have the rules, give their addresses, too.",
			Err:  err,
		}
	}
	if err != nil {
		return doc, err
	}

	return writeRules(dir, files)
}

// readRules reads everything from a Harbor that the conversion of its rules needs.
func readRules(ctx context.Context, source RuleSource) (h rules.Harbor, err error) {
	h.URL = source.URL()
	if h.Policies, err = source.Policies(ctx); err != nil {
		return h, err
	}
	if h.Registries, err = source.Registries(ctx); err != nil {
		return h, err
	}
	if h.ExternalURL, err = source.ExternalURL(ctx); err != nil {
		return h, err
	}
	h.Repositories, err = source.Repositories(ctx)
	return h, err
}

// writeRules writes the files into dir, after it has checked that none of them exists.
func writeRules(dir string, files []rules.File) (view.ImportedRules, error) {
	doc := view.ImportedRules{SchemaVersion: view.SchemaVersion}
	for _, f := range files {
		path := filepath.Join(dir, f.Name())
		// A path that can't be examined counts as taken, too.
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			return doc, &advice.Error{
				What: path + " exists; it is not overwritten",
				Hint: "Choose another directory with --dir.",
				Err:  err,
			}
		}

		doc.Files = append(doc.Files, view.ImportedFile{
			File:     path,
			Site:     f.Site,
			Group:    f.Group,
			Registry: f.Registry,
			Rules:    f.Rules,
			Notes:    f.Notes,
		})
	}

	if err := os.MkdirAll(dir, 0o755); err != nil {
		return doc, err
	}
	for _, f := range files {
		if err := atomicfile.Create(filepath.Join(dir, f.Name()), f.Text, 0o644); err != nil {
			return doc, err
		}
	}
	return doc, nil
}
