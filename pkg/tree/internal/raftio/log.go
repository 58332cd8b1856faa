package raftio

import (
	"context"
	"io"
	"log"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// raftLogger implements hclog.Logger, and writes raft's log lines to slog. Raft's info lines are logged at the
// debug level, because operators need to read about leaders, and not about the states of raft.
type raftLogger struct {
	log    *slog.Logger
	args   []any
	recent *recentWarnings
}

// recentWarnings limits how often raft's warnings are logged. While a member is down, raft repeats the same
// warning several times a second.
type recentWarnings struct {
	mu sync.Mutex
	// last has the time at which each message was last logged as a warning. Raft has only a few dozen
	// messages, so the map needs no limit.
	last map[string]time.Time
}

// warnInterval is the minimum time between two warnings with the same message. Repetitions in between are
// logged at the debug level.
const warnInterval = time.Minute

// tryRecord reports whether a message may be logged as a warning at that time. If so, it records the time.
func (s *recentWarnings) tryRecord(msg string, at time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if before, ok := s.last[msg]; ok && at.Sub(before) < warnInterval {
		return false
	}
	s.last[msg] = at
	return true
}

// NewLogger returns a logger for raft that writes to l. It puts raft's attributes into a group of their own,
// because one of their keys is "time".
func NewLogger(l *slog.Logger) hclog.Logger {
	return &raftLogger{
		log:    l.With("part", "raft").WithGroup("raft"),
		recent: &recentWarnings{last: map[string]time.Time{}},
	}
}

// Log implements hclog.Logger.
func (l *raftLogger) Log(level hclog.Level, msg string, args ...any) {
	// Errors count as warnings. Most are about members that are down, raft retries them forever, and none is fatal.
	isWarning := level == hclog.Warn || level == hclog.Error
	slogLevel := slog.LevelDebug
	if isWarning && l.recent.tryRecord(msg, time.Now()) {
		slogLevel = slog.LevelWarn
	}
	if !l.log.Enabled(context.Background(), slogLevel) {
		return
	}

	// Convert the values that slog would not print well.
	for i, a := range args {
		switch a := a.(type) {
		case hclog.Format:
			args[i] = a[min(1, len(a)):] // keep the arguments, and drop the format string
		case *raft.ServerID:
			args[i] = pointee(a)
		case *raft.ServerAddress:
			args[i] = pointee(a)
		}
	}

	l.log.Log(context.Background(), slogLevel, msg, args...)
}

// pointee returns the string that p points to, or "" if p is nil. The log would otherwise show an address in
// memory.
func pointee[T ~string](p *T) string {
	if p == nil {
		return ""
	}
	return string(*p)
}

// The following methods implement the rest of hclog.Logger.

func (l *raftLogger) Trace(msg string, args ...any) {}
func (l *raftLogger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }
func (l *raftLogger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l *raftLogger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l *raftLogger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

func (l *raftLogger) IsTrace() bool { return false }
func (l *raftLogger) IsDebug() bool { return l.log.Enabled(context.Background(), slog.LevelDebug) }
func (l *raftLogger) IsInfo() bool  { return l.IsDebug() }
func (l *raftLogger) IsWarn() bool  { return true }
func (l *raftLogger) IsError() bool { return true }

func (l *raftLogger) ImpliedArgs() []any { return l.args }

func (l *raftLogger) With(args ...any) hclog.Logger {
	return &raftLogger{
		log:    l.log.With(args...),
		args:   append(slices.Clip(l.args), args...),
		recent: l.recent,
	}
}

func (l *raftLogger) Name() string                   { return "raft" }
func (l *raftLogger) Named(string) hclog.Logger      { return l }
func (l *raftLogger) ResetNamed(string) hclog.Logger { return l }
func (l *raftLogger) SetLevel(hclog.Level)           {}

func (l *raftLogger) GetLevel() hclog.Level {
	if l.IsDebug() {
		return hclog.Debug
	}
	return hclog.Warn
}

func (l *raftLogger) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return log.New(l.StandardWriter(nil), "", 0)
}

func (l *raftLogger) StandardWriter(*hclog.StandardLoggerOptions) io.Writer {
	return slogWriter{l.log}
}

// slogWriter is an io.Writer that logs each write at the debug level.
type slogWriter struct{ log *slog.Logger }

func (w slogWriter) Write(p []byte) (int, error) {
	w.log.Debug("raft", "text", string(p))
	return len(p), nil
}
