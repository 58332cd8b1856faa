// Package backup writes and reads the archive from which headquarters is restored on a new machine, and notes when one
// was made. It is a tar archive with the configuration first, then the files that it names, and the catalog last.
package backup

import (
	"archive/tar"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

const (
	// catalogFile is the name of the catalog in the archive. It lies beside the configuration.
	catalogFile = "catalog.saved"
	// lastBackupFile is written to the agent's data directory after each backup.
	lastBackupFile = "last-backup"
	// digestRecord is the PAX record with the digest of a file. tar warns of keys that it does not know, but ignores this one.
	digestRecord = "comment"
)

// Contents lists what belongs into an archive. All paths are absolute.
type Contents struct {
	Config *config.Config
	// Files are the configuration, the files that it names, and the passwords for pushes. No directory is copied,
	// since root.key may be in it.
	Files []string
	// Catalog is the path to which the catalog is unpacked.
	Catalog string
}

// List reads the configuration of an agent. lookup returns the value of an environment variable.
func List(file string, lookupEnv func(string) (string, bool)) (*Contents, error) {
	text, err := files.ReadFile(file)
	if err != nil {
		return nil, err
	}
	cfg, err := config.Parse(file, text, lookupEnv)
	if err != nil {
		return nil, err
	}
	names := []string{file, cfg.Trust.Root, cfg.Trust.Key, cfg.Access.Initial, cfg.OIDC.ClientSecretFile, cfg.OIDC.CAFile}
	// Check visits all other files. The faults that it finds stop neither an agent nor its backup.
	_, _ = config.Check(file, text, lookupEnv, func(name string) error {
		names = append(names, name)
		return nil
	})
	if dir := cfg.Authority.Dir; dir != "" {
		names = append(names, filepath.Join(dir, identity.CACertFile), filepath.Join(dir, identity.CAKeyFile))
		// The second one is left by an interrupted rotation.
		for _, name := range []string{identity.RetiredFile, identity.CAKeyFile + ".next"} {
			if _, err := os.Stat(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
				names = append(names, filepath.Join(dir, name))
			}
		}
	}
	names = append(names, pushPasswordFiles(filepath.Dir(file))...)
	contents := &Contents{Config: cfg}
	for _, name := range names {
		if err := files.Abs(&name); err != nil {
			return nil, err
		}
		if name != "" && !slices.Contains(contents.Files, name) {
			contents.Files = append(contents.Files, name)
		}
	}
	contents.Catalog = catalogBeside(contents.Files[0])
	return contents, nil
}

// pushPasswordFiles returns the passwords that init has generated below the directory of a configuration. The configuration
// names only their hashes, with which nobody could push after a restore. A user may keep a password from the agent.
func pushPasswordFiles(dir string) (paths []string) {
	names, _ := fs.Glob(os.DirFS(dir), "users/*/password") // the pattern is valid
	for _, name := range names {
		path := filepath.Join(dir, name)
		if config.Readable(path) == nil {
			paths = append(paths, path)
		}
	}
	return paths
}

// catalogBeside returns the path of the catalog in the archive of a configuration.
func catalogBeside(configFile string) string {
	return filepath.Join(filepath.Dir(configFile), catalogFile)
}

// Write writes the files, and the catalog in the file saved, as a tar archive that is unpacked in the root directory.
func (c *Contents) Write(w io.Writer, savedCatalog *os.File) error {
	archive := tar.NewWriter(w)
	for _, name := range c.Files {
		if err := addFile(archive, name); err != nil {
			return fmt.Errorf("saving a file that the configuration names: %w", err)
		}
	}
	if err := addEntry(archive, savedCatalog, c.Catalog); err != nil {
		return fmt.Errorf("saving the catalog: %w", err)
	}
	return archive.Close()
}

// addFile adds a file under its own name. Of a symbolic link, such as a secret in a pod, it adds the target's content.
func addFile(archive *tar.Writer, name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	return addEntry(archive, f, name)
}

// addEntry adds a file with its digest, its mode, its owner and its exact time, which decides which of two authorities is newer.
func addEntry(archive *tar.Writer, file *os.File, path string) error {
	info, err := file.Stat()
	if err != nil {
		return err
	}
	header, err := tar.FileInfoHeader(info, "")
	if err != nil {
		return err
	}
	header.Name = strings.TrimPrefix(filepath.ToSlash(path), "/")
	header.Format = tar.FormatPAX
	sum := sha256.New()
	if _, err := io.Copy(sum, io.NewSectionReader(file, 0, header.Size)); err != nil {
		return err
	}
	header.PAXRecords = map[string]string{digestRecord: digests.Sum(sum)}
	if err := archive.WriteHeader(header); err != nil {
		return err
	}
	_, err = io.Copy(archive, io.NewSectionReader(file, 0, header.Size))
	return err
}
