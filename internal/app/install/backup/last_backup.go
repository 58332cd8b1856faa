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

// lastBackupPath returns the path of the file whose modification time is the time of the last backup.
func lastBackupPath(dataDir string) string { return filepath.Join(dataDir, lastBackupFile) }

// LastTime returns when the last backup was made. It returns the zero time if no backup is recorded in
// dataDir.
func LastTime(dataDir string) time.Time {
	info, err := os.Stat(lastBackupPath(dataDir))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// failuresPath returns the path of the file that records failures since the last successful backup. The file
// has one line for each of the last two failures, with the newest first.
func failuresPath(dataDir string) string { return filepath.Join(dataDir, "failed-backups") }

// RecordSuccess records that a backup was made now, and removes the record of earlier failures.
func RecordSuccess(dataDir string) error {
	if err := os.Remove(failuresPath(dataDir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return atomicfile.Replace(lastBackupPath(dataDir), nil, 0o600)
}

// maxFailureLength is the maximum number of characters that are kept of a failure's text.
const maxFailureLength = 200

// RecordFailure records why a backup has failed. Everybody may read the file, so that the agent can read it
// even if the user root has written it.
func RecordFailure(dataDir string, failure error) error {
	lines := phrase.PrintableLine(failure.Error(), maxFailureLength)
	if previous, _ := lastFailure(dataDir); previous != "" {
		lines += "\n" + previous
	}
	return atomicfile.Replace(failuresPath(dataDir), []byte(lines), 0o644)
}

// RepeatedFailure returns why the last backup has failed, if the backup before it has also failed. Otherwise
// it returns "".
func RepeatedFailure(dataDir string) string {
	if why, repeated := lastFailure(dataDir); repeated {
		return why
	}
	return ""
}

// lastFailure returns why the last backup has failed, or "" if it has not failed. repeated reports whether the
// backup before it has also failed.
func lastFailure(dataDir string) (why string, repeated bool) {
	data, _ := files.ReadFile(failuresPath(dataDir)) // usually the file does not exist
	why, _, repeated = strings.Cut(string(data), "\n")
	return phrase.PrintableLine(why, maxFailureLength), repeated
}
