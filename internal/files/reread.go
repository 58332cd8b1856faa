package files

import (
	"bytes"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// ReloadInterval is the minimum time between two checks for changed files. Get triggers the checks.
const ReloadInterval = time.Second

// Reloaded holds a value that is parsed from files, and parses them again when their contents change. It is
// safe for concurrent use.
type Reloaded[T any] struct {
	files []string
	parse func(contents [][]byte) (T, error)
	log   *slog.Logger

	mu           sync.Mutex // guards the fields below
	value        T          // the result of the last successful parse
	lastContents [][]byte   // the contents that were last passed to parse
	checkedAt    time.Time
	lastFailure  string // the text of the last logged error, so that it is logged only once
}

// NewReloaded reads and parses the files, and fails if that is not possible. parse receives their contents in
// the order of files.
func NewReloaded[T any](log *slog.Logger, parse func(contents [][]byte) (T, error), files ...string) (*Reloaded[T], error) {
	v := &Reloaded[T]{files: files, parse: parse, log: log, checkedAt: time.Now()}
	contents, err := v.read()
	if err != nil {
		return nil, err
	}
	if v.value, err = parse(contents); err != nil {
		return nil, err
	}
	v.lastContents = contents
	return v, nil
}

// Get returns the value that is parsed from the current contents of the files. It reads them at most once in
// ReloadInterval. While they can't be read or parsed, it returns the last good value.
func (v *Reloaded[T]) Get() T {
	v.mu.Lock()
	defer v.mu.Unlock()

	since := time.Since(v.checkedAt)
	if since >= 0 && since < ReloadInterval {
		return v.value
	}
	v.checkedAt = time.Now()

	// Do not log the same error twice in a row.
	if err := v.reloadLocked(); err != nil && err.Error() != v.lastFailure {
		v.lastFailure = err.Error()
		v.log.Warn("a changed file can't be used, so the previous content stays in use", "error", err)
	}
	return v.value
}

// reloadLocked reads the files, and replaces v.value if they have changed. After an error, v.value stays as it
// is. v.mu must be held.
func (v *Reloaded[T]) reloadLocked() error {
	contents, err := v.read()
	if err != nil {
		return err
	}
	if slices.EqualFunc(contents, v.lastContents, bytes.Equal) {
		return nil
	}

	v.lastContents = contents // even invalid contents are parsed only once
	next, err := v.parse(contents)
	if err != nil {
		return err
	}

	v.value = next
	v.lastFailure = ""
	v.log.Info("a changed file was read again", "files", v.files)
	return nil
}

// read returns the contents of the files, in order.
func (v *Reloaded[T]) read() (contents [][]byte, err error) {
	for _, file := range v.files {
		content, err := ReadFile(file)
		if err != nil {
			return nil, err
		}
		contents = append(contents, content)
	}
	return contents, nil
}
