package launch

import (
	"bytes"
	"io"
	"strings"
	"sync"
)

const (
	// tailLines is the number of lines that are kept of a log.
	tailLines = 30
	// tailWidth is the number of bytes that are kept of each line.
	tailWidth = 400
	// traceLines is the number of lines that are kept after the start of a panic. The stacks of all goroutines may
	// follow, and would displace the reason.
	traceLines = 20
	// maxLine is the length at which a line without an end is passed on.
	maxLine = 64 << 10
)

// logTail passes a program's output on, one line at a time, and keeps its end.
type logTail struct {
	out io.Writer

	mu      sync.Mutex
	partial []byte
	tail    []string
	// sincePanic counts the lines from the start of a panic on. It is 0 before that.
	sincePanic int
}

// Write implements io.Writer. It never fails, since the program should not end because of its log.
func (t *logTail) Write(data []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for part := range bytes.Lines(data) {
		t.partial = append(t.partial, part...)
		if bytes.HasSuffix(part, []byte("\n")) || len(t.partial) >= maxLine {
			t.flush()
		}
	}
	return len(data), nil
}

// lines returns the end of the log. The program must have ended.
func (t *logTail) lines() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.flush()
	return t.tail
}

func (t *logTail) flush() {
	if len(t.partial) == 0 {
		return
	}
	_, _ = t.out.Write(t.partial)
	line := strings.TrimRight(string(t.partial[:min(len(t.partial), tailWidth)]), "\r\n")
	t.partial = t.partial[:0]

	startsPanic := strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ")
	if startsPanic || t.sincePanic > 0 {
		t.sincePanic++
	}
	if line == "" || t.sincePanic > traceLines {
		return
	}

	t.tail = append(t.tail, strings.ToValidUTF8(line, "?"))
	t.tail = t.tail[max(len(t.tail)-tailLines, 0):]
}
