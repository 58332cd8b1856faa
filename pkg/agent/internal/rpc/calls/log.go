// Package calls keeps a log of the calls that change something: who made them, from where, about what, and with
// which result. Refused calls are in it, too.
//
// A call is written to disk before it is carried out, and its result before it is answered. So a call whose
// agent crashed meanwhile is in the log without a result. The log has a current and a previous file of limited
// size, with one JSON object per line.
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
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

const (
	fileName         = "calls.log"
	previousFileName = "calls.log.1"
	// maxFileBytes is the size at which a new file is begun.
	maxFileBytes = 8 << 20
	// maxLineBytes bounds one call.
	maxLineBytes = 16 << 10
	// MaxText bounds each text of a call.
	MaxText = 1 << 10
	// maxSubjects bounds the list of what a call is about.
	maxSubjects = 64
)

// Results of a call.
const (
	Done    = "done"
	Denied  = "denied"
	Failed  = "failed"
	Unknown = "unknown" // the agent stopped before the call ended
)

// Call is an entry of the log.
type Call struct {
	ID       uint64    `json:"id"`
	At       time.Time `json:"at"`
	User     string    `json:"user"`
	Identity string    `json:"identity,omitempty"` // as the certificate names it, or the issuer and its ID of the user
	Action   string    `json:"action"`
	Subjects []string  `json:"subjects,omitempty"` // refs, groups, sites or rollouts
	From     string    `json:"from,omitempty"`
	Result   string    `json:"result,omitempty"`
	Message  string    `json:"message,omitempty"`
}

// Log is the log of an agent. It is safe for concurrent use.
type Log struct {
	dir    string
	logger *slog.Logger
	env    *env.Env

	mu     sync.Mutex
	file   *os.File
	size   int64
	nextID uint64
}

// Open opens the log in a directory, or creates it.
func Open(e *env.Env, dir string, logger *slog.Logger) (*Log, error) {
	l := &Log{dir: dir, logger: logger, env: e.OrReal(), nextID: 1}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("opening the log of calls: %w", err)
	}
	for _, name := range []string{previousFileName, fileName} {
		if err := l.read(name, func(c Call) { l.nextID = max(l.nextID, c.ID+1) }); err != nil {
			return nil, fmt.Errorf("opening the log of calls: %w", err)
		}
	}
	if err := l.openCurrent(); err != nil {
		return nil, fmt.Errorf("opening the log of calls: %w", err)
	}
	return l, nil
}

// openCurrent opens the current file. A line that a crash cut off gets an end, so that the next one is whole.
func (l *Log) openCurrent() error {
	file, err := os.OpenFile(filepath.Join(l.dir, fileName), os.O_CREATE|os.O_APPEND|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	info, err := file.Stat()
	if err != nil {
		return errors.Join(err, file.Close())
	}
	l.file, l.size = file, info.Size()
	lastByte := []byte{'\n'}
	if l.size > 0 {
		if _, err := file.ReadAt(lastByte, l.size-1); err != nil {
			return errors.Join(err, file.Close())
		}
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

// Begin writes a call. end must be called with its result before the call is answered. If the disk fails, the
// call goes to the agent's own log, so that a full disk doesn't keep people from freeing it.
func (l *Log) Begin(call Call) (end func(result, message string)) {
	if len(call.Subjects) > maxSubjects {
		call.Subjects = append(call.Subjects[:maxSubjects:maxSubjects], fmt.Sprintf("and %d more", len(call.Subjects)-maxSubjects))
	}
	for i, s := range call.Subjects {
		call.Subjects[i] = phrase.Clip(s, 256)
	}
	l.mu.Lock()
	call.ID = l.nextID
	l.nextID++
	l.mu.Unlock()
	call.At = l.env.Now().UTC()
	if call.Result != "" { // it has ended already
		l.write(call)
		return func(string, string) {}
	}
	l.write(call)
	return func(result, message string) {
		call.Result = result
		call.Message = phrase.Clip(message, MaxText)
		l.write(Call{ID: call.ID, At: l.env.Now().UTC(), User: call.User, Action: call.Action, Result: call.Result, Message: call.Message})
	}
}

func (l *Log) write(c Call) {
	line, err := json.Marshal(c)
	if err == nil {
		err = l.appendLine(append(line, '\n'))
	}
	if err != nil {
		l.logger.Error("a call could not be written to the log of calls", "call", string(line), "error", err)
	}
}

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

func (l *Log) rotate() error {
	if err := l.file.Close(); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(l.dir, fileName), filepath.Join(l.dir, previousFileName)); err != nil {
		return errors.Join(err, l.openCurrent())
	}
	return l.openCurrent()
}

// Calls returns the calls since a time, oldest first, that keep selects.
func (l *Log) Calls(since time.Time, keep func(Call) bool) ([]Call, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var calls []Call
	indexByID := map[uint64]int{}
	for _, name := range []string{previousFileName, fileName} {
		err := l.read(name, func(c Call) {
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
		if err != nil {
			return nil, fmt.Errorf("reading the log of calls: %w", err)
		}
	}
	kept := calls[:0]
	for _, c := range calls {
		if c.Identity+c.From != "" && keep(c) { // otherwise its begin is in a file that is gone
			kept = append(kept, c)
		}
	}
	return kept, nil
}

// read calls add with each line of a file that is whole.
func (l *Log) read(name string, add func(Call)) error {
	f, err := os.Open(filepath.Join(l.dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	for lines := bufio.NewReaderSize(f, 2*maxLineBytes+maxSubjects*512); ; {
		line, _, err := lines.ReadLine() // a longer line is damaged, and comes in parts
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		var c Call
		if json.Unmarshal(line, &c) == nil && c.ID > 0 {
			add(c)
		}
	}
}
