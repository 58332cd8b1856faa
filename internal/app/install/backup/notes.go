package backup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// lastBackupPath returns the file that says when the last backup was made.
func lastBackupPath(dataDir string) string { return filepath.Join(dataDir, lastBackupFile) }

// LastTime returns when the last backup was made; zero if none is known.
func LastTime(dataDir string) time.Time {
	info, err := os.Stat(lastBackupPath(dataDir))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// failuresPath returns the file that has a line for each of the last failures since then.
func failuresPath(dataDir string) string { return filepath.Join(dataDir, "failed-backups") }

// RecordSuccess notes that a backup was made now.
func RecordSuccess(dataDir string) error {
	if err := os.Remove(failuresPath(dataDir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return atomicfile.Replace(lastBackupPath(dataDir), nil, 0o600)
}

// maxFailureLength bounds the text of a failure, in characters.
const maxFailureLength = 200

// RecordFailure notes why a backup has failed. The agent can read the note even if root has written it.
func RecordFailure(dataDir string, failure error) error {
	lines := phrase.PrintableLine(failure.Error(), maxFailureLength)
	if previous, _ := lastFailure(dataDir); previous != "" {
		lines += "\n" + previous
	}
	return atomicfile.Replace(failuresPath(dataDir), []byte(lines), 0o644)
}

// RepeatedFailure returns why the last backup has failed, if the one before it has failed, too. Otherwise it returns "".
func RepeatedFailure(dataDir string) string {
	if why, repeated := lastFailure(dataDir); repeated {
		return why
	}
	return ""
}

func lastFailure(dataDir string) (why string, repeated bool) {
	data, _ := files.ReadFile(failuresPath(dataDir)) // usually there is none
	why, _, repeated = strings.Cut(string(data), "\n")
	return phrase.PrintableLine(why, maxFailureLength), repeated
}
