// Package calls keeps the audit log of the calls that change something. An entry records who made a call, from
// where, what it was about, and its result. Refused calls are logged, too.
//
// A call is written to disk before it is carried out, and its result is written before it is answered. So if
// the agent crashes in between, the log has the call without a result. The log consists of a current and a
// previous file of limited size, with one JSON object per line.
package calls

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

const (
	fileName         = "calls.log"
	previousFileName = "calls.log.1"

	// maxFileBytes is the size at which the log starts a new file.
	maxFileBytes = 8 << 20
	// maxLineBytes is the expected upper bound for the line of one call. It determines the size of the read
	// buffer.
	maxLineBytes = 16 << 10
	// MaxText bounds the length of each text of a call, such as its message.
	MaxText = 1 << 10
	// maxSubjects bounds the number of subjects that are logged for a call.
	maxSubjects = 64
	// maxSubjectLength bounds the length of one subject.
	maxSubjectLength = 256
	// readBufferBytes is the size of the buffer for reading a line. It has twice the room that the limits require.
	readBufferBytes = 2 * (maxLineBytes + maxSubjects*maxSubjectLength)
)

// These are the values of Call.Result.
const (
	Done   = "done"
	Denied = "denied"
	Failed = "failed"
	// Unknown means that the log has no result: the call is still in progress, or the agent stopped before it
	// ended.
	Unknown = "unknown"
)

// Call is an entry of the log.
type Call struct {
	ID   uint64    `json:"id"`
	At   time.Time `json:"at"`
	User string    `json:"user"`
	// Identity is the identity in the caller's certificate. For a user who logged in with OIDC, it is the
	// issuer and the issuer's ID of the user.
	Identity string `json:"identity,omitempty"`

	// Action is the name of the method, followed by options such as "undo".
	Action string `json:"action"`
	// Subjects are the refs, groups, sites or rollouts that the call is about.
	Subjects []string `json:"subjects,omitempty"`
	// From is where the call came from: an address, the socket, or the parent group.
	From string `json:"from,omitempty"`

	// Result is empty while the call is in progress.
	Result  string `json:"result,omitempty"`
	Message string `json:"message,omitempty"`
}

// Log is an agent's log of calls. It is safe for concurrent use.
type Log struct {
	dir    string
	logger *slog.Logger
	env    *env.Env

	mu     sync.Mutex
	file   *os.File // the current file
	size   int64    // the size of file, in bytes
	nextID uint64
}

// Open opens the log in a directory, or creates it.
func Open(e *env.Env, dir string, logger *slog.Logger) (*Log, error) {
	l := &Log{dir: dir, logger: logger, env: e.OrReal(), nextID: 1}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("opening the log of calls: %w", err)
	}

	// New IDs continue after the highest ID in the existing files.
	if err := l.readAll(func(c Call) { l.nextID = max(l.nextID, c.ID+1) }); err != nil {
		return nil, fmt.Errorf("opening the log of calls: %w", err)
	}

	if err := l.openCurrent(); err != nil {
		return nil, fmt.Errorf("opening the log of calls: %w", err)
	}
	return l, nil
}

// openCurrent opens or creates the current file. If a crash has cut off the last line, it ends that line, so
// that the next entry starts on a line of its own.
func (l *Log) openCurrent() error {
	file, err := os.OpenFile(filepath.Join(l.dir, fileName), os.O_CREATE|os.O_APPEND|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	info, err := file.Stat()
	if err != nil {
		return errors.Join(err, file.Close())
	}
	l.file = file
	l.size = info.Size()
	if l.size == 0 {
		return nil
	}

	lastByte := make([]byte, 1)
	if _, err := file.ReadAt(lastByte, l.size-1); err != nil {
		return errors.Join(err, file.Close())
	}
	if lastByte[0] != '\n' {
		n, err := file.Write([]byte{'\n'})
		l.size += int64(n)
		return err
	}
	return nil
}

// Close closes the log.
func (l *Log) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.file.Close()
}

// Begin writes a call to the log, and sets its ID and time. The caller must call end with the result before it
// answers the call. If call.Result is already set, the entry is complete, and end does nothing.
//
// If the disk fails, the entry goes to the agent's ordinary log and the call proceeds, so that a full disk
// does not keep people from freeing space.
func (l *Log) Begin(call Call) (end func(result, message string)) {
	call.Subjects = limitSubjects(call.Subjects)

	l.mu.Lock()
	call.ID = l.nextID
	l.nextID++
	l.mu.Unlock()
	call.At = l.env.Now().UTC()
	l.write(call)

	if call.Result != "" {
		return func(string, string) {}
	}
	return func(result, message string) {
		// This is the result line. It must have neither Identity nor From: see isResultLine.
		l.write(Call{
			ID:      call.ID,
			At:      l.env.Now().UTC(),
			User:    call.User,
			Action:  call.Action,
			Result:  result,
			Message: phrase.Clip(message, MaxText),
		})
	}
}

// isResultLine reports whether c is the second line of a call, which only adds the result to the line with
// the same ID.
func isResultLine(c Call) bool { return c.Identity == "" && c.From == "" }

// limitSubjects applies maxSubjects and maxSubjectLength. It may shorten the elements of subjects in place.
func limitSubjects(subjects []string) []string {
	if len(subjects) > maxSubjects {
		omitted := fmt.Sprintf("and %d more", len(subjects)-maxSubjects)
		subjects = append(slices.Clone(subjects[:maxSubjects]), omitted)
	}
	for i, s := range subjects {
		subjects[i] = phrase.Clip(s, maxSubjectLength)
	}
	return subjects
}

// write appends an entry to the log. If that fails, it reports the entry through the logger.
func (l *Log) write(c Call) {
	line, err := json.Marshal(c)
	if err == nil {
		err = l.appendLine(append(line, '\n'))
	}
	if err != nil {
		l.logger.Error("a call could not be written to the log of calls", "call", string(line), "error", err)
	}
}

// appendLine writes a line to the current file and syncs it. It rotates the files first if the line does not
// fit.
func (l *Log) appendLine(line []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.size > 0 && l.size+int64(len(line)) > maxFileBytes {
		if err := l.rotate(); err != nil {
			return err
		}
	}

	n, err := l.file.Write(line)
	l.size += int64(n)
	if l.env.NoSync {
		return err
	}
	return errors.Join(err, l.file.Sync())
}

// rotate makes the current file the previous one, and opens a new current file. The caller must hold l.mu.
func (l *Log) rotate() error {
	if err := l.file.Close(); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(l.dir, fileName), filepath.Join(l.dir, previousFileName)); err != nil {
		return errors.Join(err, l.openCurrent())
	}
	return l.openCurrent()
}

// Calls returns the calls that began at or after since, and for which keep returns true. The oldest call comes
// first. A call without a logged result has the result Unknown.
func (l *Log) Calls(since time.Time, keep func(Call) bool) ([]Call, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	calls, err := l.readMerged(since)
	if err != nil {
		return nil, fmt.Errorf("reading the log of calls: %w", err)
	}

	// A result line is left over if its call began before since, or in a file that is gone.
	return slices.DeleteFunc(calls, func(c Call) bool { return isResultLine(c) || !keep(c) }), nil
}

// readMerged returns the entries that were written at or after since. It merges each result line into the
// entry with the same ID, if there is one.
func (l *Log) readMerged(since time.Time) ([]Call, error) {
	var calls []Call
	indexByID := map[uint64]int{}
	err := l.readAll(func(c Call) {
		if i, begun := indexByID[c.ID]; begun {
			calls[i].Result = c.Result
			calls[i].Message = c.Message
			return
		}
		if c.At.Before(since) {
			return
		}

		if c.Result == "" {
			c.Result = Unknown
		}
		indexByID[c.ID] = len(calls)
		calls = append(calls, c)
	})
	return calls, err
}

// readAll calls add for each valid entry of both files, in the order in which they were written.
func (l *Log) readAll(add func(Call)) error {
	if err := l.read(previousFileName, add); err != nil {
		return err
	}
	return l.read(fileName, add)
}

// read calls add for each valid entry of a file, and skips damaged lines. A file that does not exist counts as
// empty.
func (l *Log) read(name string, add func(Call)) error {
	f, err := os.Open(filepath.Join(l.dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()

	lines := bufio.NewReaderSize(f, readBufferBytes)
	for {
		// A line that exceeds the buffer is damaged. It arrives in parts, which are skipped as invalid JSON.
		line, _, err := lines.ReadLine()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}

		var c Call
		if json.Unmarshal(line, &c) == nil && c.ID > 0 {
			add(c)
		}
	}
}
