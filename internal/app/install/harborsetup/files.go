package harborsetup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/text/advice"
)

// secretFile is the result of reading a file that holds a secret.
type secretFile struct {
	path string
	text string // the secret, or "" if the file does not exist
	err  error  // why the file can't be read
}

// readSecret reads a file that holds a secret. A missing file is treated as empty.
func readSecret(path string) secretFile {
	b, err := files.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return secretFile{path, textfile.Value(b), err}
}

// writeSecret writes a secret to a file that only the agent can read. If the file had other content, that
// content is kept in another file beside it.
func (s *Setup) writeSecret(path, secret string) error {
	old, err := atomicfile.Supersede(path, []byte(secret+"\n"))
	if err != nil {
		return err
	}

	s.report.Changed = true
	if old != "" {
		s.note("The earlier content of %s is in %s.", path, old)
	}
	return nil
}

// otherPasswordFile returns the file that takes the account's secret if the usual file has the password of
// another account.
func (s *Setup) otherPasswordFile() string {
	return filepath.Join(filepath.Dir(s.want.passwordFile), "robot-password")
}

// checkFiles returns an error if the setup could not write its secrets or the configuration. It is called before
// Harbor is changed. It creates missing directories, so it does nothing in a dry run.
func (s *Setup) checkFiles() error {
	if s.opts.DryRun {
		return nil
	}

	secretFiles := []string{s.want.passwordFile}
	usesWebhooks := s.want.hookURL != ""
	if usesWebhooks {
		secretFiles = append(secretFiles, s.want.hookSecretFile)
	}
	for _, path := range secretFiles {
		if f := readSecret(path); f.err == nil && f.text != "" {
			continue // The file has a secret, so it may not have to be written.
		}
		if err := checkSecretFile(path); err != nil {
			return err
		}
	}

	if s.opts.Write {
		return checkDirWritable(s.agent.file)
	}
	return nil
}

// checkSecretFile returns an error if a secret can't be written to a file.
func checkSecretFile(path string) error {
	if err := checkDirWritable(path); err != nil {
		return &advice.Error{
			What: err.Error(),
			Err:  err,
			Hint: "Run the command as root, or choose another directory with --secrets-dir.",
		}
	}
	return nil
}

// checkDirWritable returns an error if no file can be created in the directory that contains path. It creates
// the directory if it is missing.
func checkDirWritable(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	probe, err := os.CreateTemp(filepath.Dir(path), ".setup.*")
	if err != nil {
		return err
	}
	return errors.Join(probe.Close(), os.Remove(probe.Name()))
}
