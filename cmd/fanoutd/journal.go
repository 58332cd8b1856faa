package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"syscall"
)

// journalWriter writes log lines to systemd's journal. It puts the priority in front of each line, so that
// filters such as "journalctl -p warning" work. The journal removes that prefix again; see sd-daemon(3).
type journalWriter struct{ io.Writer }

// headBytes is the length of the start of a JSON log line in which the level is searched. It is enough for the
// time and the level, which come first.
const headBytes = 80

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

// Write writes one log line. The count that it returns does not include the prefix.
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
