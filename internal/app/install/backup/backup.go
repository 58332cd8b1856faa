// Package backup writes and reads the backup from which headquarters is restored on a new machine. It also
// records when the last backup was made, and turns a standby into headquarters.
//
// A backup is a tar archive. It has the agent's configuration first, then the files that the configuration
// names, and the catalog last.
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
	// catalogFile is the name of the catalog in the archive. It is in the directory of the configuration.
	catalogFile = "catalog.saved"
	// lastBackupFile is an empty file that is written to the agent's data directory after each backup.
	lastBackupFile = "last-backup"
	// digestRecord is the key of the PAX header record that holds the digest of a file. It is "comment",
	// because the tar program ignores that key but warns about unknown keys.
	digestRecord = "comment"
)

// Contents lists the files that belong in a backup. All paths are absolute.
type Contents struct {
	Config *config.Config
	// Files are the configuration, which comes first, the files that it names, and the passwords for pushes.
	// No directory is copied as a whole, since it may contain the private root key (root.key).
	Files []string
	// Catalog is the path to which the catalog is unpacked.
	Catalog string
}

// List reads the configuration of an agent from file, and returns the contents of its backup. lookupEnv
// returns the value of an environment variable.
func List(file string, lookupEnv func(string) (string, bool)) (*Contents, error) {
	text, err := files.ReadFile(file)
	if err != nil {
		return nil, err
	}
	cfg, err := config.Parse(file, text, lookupEnv)
	if err != nil {
		return nil, err
	}

	// Trust.Root is the file with the public root key.
	paths := []string{file, cfg.Trust.Root, cfg.Trust.Key, cfg.Access.Initial, cfg.OIDC.ClientSecretFile, cfg.OIDC.CAFile}
	paths = append(paths, checkedFiles(file, text, lookupEnv)...)
	paths = append(paths, authorityFiles(cfg.Authority.Dir)...)
	paths = append(paths, pushPasswordFiles(filepath.Dir(file))...)

	// Keep each file once. A setting that is not used has an empty path.
	contents := &Contents{Config: cfg}
	for _, name := range paths {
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

// checkedFiles returns the files that config.Check tests for a configuration, such as its certificates. Check
// passes each of them to a callback, which here only collects the name.
func checkedFiles(file string, text []byte, lookupEnv func(string) (string, bool)) (paths []string) {
	// The error is ignored, because the faults that Check finds stop neither an agent nor its backup.
	_, _ = config.Check(file, text, lookupEnv, func(name string) error {
		paths = append(paths, name)
		return nil
	})
	return paths
}

// authorityFiles returns the files of the CA in dir. It returns none if dir is empty, since the agent then has no CA.
func authorityFiles(dir string) []string {
	if dir == "" {
		return nil
	}

	paths := []string{filepath.Join(dir, identity.CACertFile), filepath.Join(dir, identity.CAKeyFile)}
	// These two files are optional. The file that ends in ".next" is left by an interrupted rotation of the CA.
	for _, name := range []string{identity.RetiredFile, identity.CAKeyFile + ".next"} {
		path := filepath.Join(dir, name)
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			paths = append(paths, path)
		}
	}
	return paths
}

// pushPasswordFiles returns the password files that "fanoutctl init" has generated below dir, the directory of
// the configuration. A backup needs them, because the configuration names only their hashes, so nobody could
// push after a restore. Unreadable files are skipped, since a user may deny the agent access to a password.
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

// catalogBeside returns the path that the catalog has in a backup with the given configuration file.
func catalogBeside(configFile string) string {
	return filepath.Join(filepath.Dir(configFile), catalogFile)
}

// Write writes c.Files and then the content of savedCatalog to w, as a tar archive that is to be unpacked in
// the root directory.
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

// addFile adds a file to the archive under its own name. For a symbolic link, such as a secret in a pod, it
// adds the content of the link's target.
func addFile(archive *tar.Writer, name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	return addEntry(archive, f, name)
}

// addEntry adds an open file to the archive under path, with its digest, mode, owner and exact modification
// time. The time matters because it decides which of two copies of the CA is newer.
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
