package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"syscall"
)

// journalWriter writes each line with its level in front, so that "journalctl -p warning" finds it: see sd-daemon(3). The
// journal removes that again.
type journalWriter struct{ io.Writer }

// headBytes are enough for the time and the level of a line in JSON, which come first.
const headBytes = 80

// journalOf returns the journal of systemd if an output leads there, and otherwise the output.
func journalOf(f *os.File, env func(string) string) io.Writer {
	info, err := f.Stat()
	if err != nil {
		return f
	}
	if s, ok := info.Sys().(*syscall.Stat_t); ok && env("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", s.Dev, s.Ino) {
		return journalWriter{f}
	}
	return f
}

func (j journalWriter) Write(line []byte) (int, error) {
	head := line[:min(len(line), headBytes)]
	level := "<6>"
	switch {
	case bytes.HasPrefix(line, []byte("Error: ")), bytes.Contains(head, []byte(`"level":"ERROR"`)):
		level = "<3>"
	case bytes.Contains(head, []byte(`"level":"WARN"`)):
		level = "<4>"
	case bytes.Contains(head, []byte(`"level":"DEBUG"`)):
		level = "<7>"
	}
	n, err := j.Writer.Write(append([]byte(level), line...))
	return max(0, n-len(level)), err
}
