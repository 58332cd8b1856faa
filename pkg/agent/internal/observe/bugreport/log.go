package bugreport

import (
	"context"
	"log/slog"
	"strings"
	"sync"
)

const (
	// tailBytes limits the total size of the lines in a tail.
	tailBytes = 256 << 10
	// maxLineBytes limits the size of one line. A longer line is replaced by a placeholder.
	maxLineBytes = 16 << 10
)

// Log keeps the latest lines of an agent's log in memory, since the agent can't read its own stderr. Warnings
// and errors are also kept in a separate buffer, so that the other lines of a busy hour do not displace them.
// The zero value is ready to use.
type Log struct{ all, warnings tail }

// Tee returns a logger that writes to logger, and keeps the same lines in l.
func (l *Log) Tee(logger *slog.Logger) *slog.Logger {
	// Find the lowest level that logger writes, and keep the lines from that level up.
	for _, level := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError} {
		if logger.Enabled(context.Background(), level) {
			all := slog.NewTextHandler(&l.all, &slog.HandlerOptions{Level: level})
			warnings := slog.NewTextHandler(&l.warnings, &slog.HandlerOptions{Level: max(level, slog.LevelWarn)})
			return slog.New(slog.NewMultiHandler(logger.Handler(), all, warnings))
		}
	}
	return logger
}

// All returns the source of the file with the latest lines of all levels.
func (l *Log) All() Source { return Text("log.txt", l.all.text) }

// Warnings returns the source of the file with the latest warnings and errors.
func (l *Log) Warnings() Source { return Text("warnings.txt", l.warnings.text) }

// tail is an io.Writer that keeps the latest lines. It never cuts a line, since a Redactor would not recognize
// half of a secret.
type tail struct {
	mu    sync.Mutex
	lines []string
	// size is the total number of bytes in lines.
	size int
}

// Write adds p as one line, and drops the oldest lines if the tail has become too large.
func (t *tail) Write(p []byte) (int, error) {
	line := "(a very long line is left out)\n"
	if len(p) <= maxLineBytes {
		line = string(p)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = append(t.lines, line)
	t.size += len(line)

	for t.size > tailBytes {
		t.size -= len(t.lines[0])
		// Clear the entry, so that the garbage collector can free the line.
		t.lines[0] = ""
		t.lines = t.lines[1:]
	}
	return len(p), nil
}

func (t *tail) text() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.Join(t.lines, "")
}
