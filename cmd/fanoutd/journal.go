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

// The prefixes for the priorities of syslog.
const (
	priorityError   = "<3>"
	priorityWarning = "<4>"
	priorityInfo    = "<6>"
	priorityDebug   = "<7>"
)

// journalOf returns a journalWriter if f is connected to systemd's journal, and otherwise f itself.
func journalOf(f *os.File, env func(string) string) io.Writer {
	info, err := f.Stat()
	if err != nil {
		return f
	}

	// systemd sets JOURNAL_STREAM to the device and inode of the journal's stream.
	stat, ok := info.Sys().(*syscall.Stat_t)
	if ok && env("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino) {
		return journalWriter{f}
	}
	return f
}

// Write writes one log line. The count that it returns does not include the prefix.
func (j journalWriter) Write(line []byte) (int, error) {
	head := line[:min(len(line), headBytes)]
	priority := priorityInfo
	switch {
	case bytes.HasPrefix(line, []byte("Error: ")), bytes.Contains(head, []byte(`"level":"ERROR"`)):
		priority = priorityError
	case bytes.Contains(head, []byte(`"level":"WARN"`)):
		priority = priorityWarning
	case bytes.Contains(head, []byte(`"level":"DEBUG"`)):
		priority = priorityDebug
	}

	n, err := j.Writer.Write(append([]byte(priority), line...))
	return max(0, n-len(priority)), err
}
