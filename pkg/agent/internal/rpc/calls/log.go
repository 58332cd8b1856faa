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
	fileName = "calls.log"
	oldName  = "calls.log.1"
	// maxFile is the size at which a new file is begun.
	maxFile = 8 << 20
	// maxLine bounds one call.
	maxLine = 16 << 10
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

	mu   sync.Mutex
	file *os.File
	size int64
	next uint64
}

// Open opens the log in a directory, or creates it.
func Open(e *env.Env, dir string, logger *slog.Logger) (*Log, error) {
	l := &Log{dir: dir, logger: logger, env: e.OrReal(), next: 1}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("opening the log of calls: %w", err)
	}
	for _, name := range []string{oldName, fileName} {
		if err := l.read(name, func(c Call) { l.next = max(l.next, c.ID+1) }); err != nil {
			return nil, fmt.Errorf("opening the log of calls: %w", err)
		}
	}
	if err := l.create(); err != nil {
		return nil, fmt.Errorf("opening the log of calls: %w", err)
	}
	return l, nil
}

// create opens the current file. A line that a crash cut off gets an end, so that the next one is whole.
func (l *Log) create() error {
	f, err := os.OpenFile(filepath.Join(l.dir, fileName), os.O_CREATE|os.O_APPEND|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	fi, err := f.Stat()
	if err != nil {
		return errors.Join(err, f.Close())
	}
	l.file, l.size = f, fi.Size()
	last := []byte{'\n'}
	if l.size > 0 {
		if _, err := f.ReadAt(last, l.size-1); err != nil {
			return errors.Join(err, f.Close())
		}
	}
	if last[0] != '\n' {
		n, err := f.Write([]byte{'\n'})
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
func (l *Log) Begin(c Call) (end func(result, message string)) {
	if len(c.Subjects) > maxSubjects {
		c.Subjects = append(c.Subjects[:maxSubjects:maxSubjects], fmt.Sprintf("and %d more", len(c.Subjects)-maxSubjects))
	}
	for i, s := range c.Subjects {
		c.Subjects[i] = phrase.Clip(s, 256)
	}
	l.mu.Lock()
	c.ID = l.next
	l.next++
	l.mu.Unlock()
	c.At = l.env.Now().UTC()
	if c.Result != "" { // it has ended already
		l.write(c)
		return func(string, string) {}
	}
	l.write(c)
	return func(result, message string) {
		c.Result = result
		c.Message = phrase.Clip(message, MaxText)
		l.write(Call{ID: c.ID, At: l.env.Now().UTC(), User: c.User, Action: c.Action, Result: c.Result, Message: c.Message})
	}
}

func (l *Log) write(c Call) {
	line, err := json.Marshal(c)
	if err == nil {
		err = l.append(append(line, '\n'))
	}
	if err != nil {
		l.logger.Error("a call could not be written to the log of calls", "call", string(line), "error", err)
	}
}

func (l *Log) append(line []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.size > 0 && l.size+int64(len(line)) > maxFile {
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
	if err := os.Rename(filepath.Join(l.dir, fileName), filepath.Join(l.dir, oldName)); err != nil {
		return errors.Join(err, l.create())
	}
	return l.create()
}

// Calls returns the calls since a time, oldest first, that keep selects.
func (l *Log) Calls(since time.Time, keep func(Call) bool) ([]Call, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []Call
	at := map[uint64]int{}
	for _, name := range []string{oldName, fileName} {
		err := l.read(name, func(c Call) {
			if i, begun := at[c.ID]; begun {
				out[i].Result = c.Result
				out[i].Message = c.Message
				return
			}
			if c.At.Before(since) {
				return
			}
			if c.Result == "" {
				c.Result = Unknown
			}
			at[c.ID] = len(out)
			out = append(out, c)
		})
		if err != nil {
			return nil, fmt.Errorf("reading the log of calls: %w", err)
		}
	}
	kept := out[:0]
	for _, c := range out {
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
	for lines := bufio.NewReaderSize(f, 2*maxLine+maxSubjects*512); ; {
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
