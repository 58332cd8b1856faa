package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// startTimeout is how long an agent may take to start or fail.
const startTimeout = time.Minute

// startLog collects the log of an agent. It closes up when the group has a leader, because all addresses are
// bound by then.
type startLog struct {
	mu   sync.Mutex
	text bytes.Buffer
	up   chan struct{}
	once sync.Once
}

func (l *startLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text.Write(p)
	if strings.Contains(l.text.String(), `"founded the group"`) {
		l.once.Do(func() { close(l.up) })
	}
	return len(p), nil
}

// started runs fanoutd until it is up, and returns the error if it rejects the file.
func started(t *testing.T, file string) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	log := &startLog{up: make(chan struct{})}
	cmd := rootCommand(log)
	cmd.SetArgs([]string{"--config", file})
	ended := make(chan error, 1)
	go func() { ended <- cmd.ExecuteContext(ctx) }()
	select {
	case err := <-ended:
		if err == nil {
			t.Fatalf("the agent ended without an error: %s", log.text.String())
		}
		return err
	case <-log.up:
		cancel()
		return <-ended
	}
}

// TestCheck_RefusesWhatTheStartRefuses checks that --check and the start accept the same files.
func TestCheck_RefusesWhatTheStartRefuses(t *testing.T) {
	for _, tt := range []struct {
		name     string
		old, new string // in the file
		want     string // in the output of --check; empty if the file is valid
	}{
		{name: "a good file"},
		{"a path after the registry's host", "http://127.0.0.1:1", "http://127.0.0.1:1/artifactory/api/docker/x", ":8: registry.url: "},
		{"a slash after the registry's host", "http://127.0.0.1:1", "http://127.0.0.1:1/", ""},
		{"a query after the registry's host", "http://127.0.0.1:1", "http://127.0.0.1:1?x=y", ":8: registry.url: "},
		{"a CA file without a certificate", "type: oci", "type: oci\n  caFile: DIR/text", "no PEM certificate"},
		{"the same for an embedded registry", "type: oci\n  url: http://127.0.0.1:1", "type: embedded\n  listen: 127.0.0.1:0\n  caFile: DIR/text", "no PEM certificate"},
		{"a certificate that is none", "http: {listen: '127.0.0.1:0'}", "http: {listen: '127.0.0.1:0', tls: {cert: DIR/text, key: DIR/text}}", "http.tls"},
		{"a port that can't be", "fabric: {listen: '127.0.0.1:0'", "fabric: {listen: '127.0.0.1:77400'", ":5: fabric.listen: "},
		{"a raft port that can't be", "raft: {listen: '127.0.0.1:0'", "raft: {listen: '127.0.0.1:raftt'", ":4: raft.listen: "},
		{"an address that can't be", "http: {listen: '127.0.0.1:0'}", "http: {listen: '127.0.0.256:0'}", ":9: http.listen: "},
		{"the data directory is a file", "dataDir: DIR/data", "dataDir: DIR/text", "f.yaml: dataDir: "},
		{"the data directory is below a file", "dataDir: DIR/data", "dataDir: DIR/text/d", "f.yaml: dataDir: "},
		{"the registry's folder is a file", "type: oci\n  url: http://127.0.0.1:1", "type: embedded\n  listen: 127.0.0.1:0\n  data: DIR/text", "f.yaml: registry.data: "},
		{"the socket is a file", "advertise: '127.0.0.1:3'", "advertise: '127.0.0.1:3', socket: DIR/text", "f.yaml: fabric.socket: "},
		{"a group that the machine lacks", "advertise: '127.0.0.1:3'", "advertise: '127.0.0.1:3', socketGroup: fanout-nobody", "fabric.socketGroup: this machine has no group fanout-nobody"},
		{"more patterns than allowed", "http: {", "subscribe: {repositories: [" + strings.Repeat("a/*, ", 5000) + "b]}\nhttp: {", "subscribe"},
		{"a pattern that is too long", "http: {", "subscribe: {repositories: [" + strings.Repeat("a", 5000) + "]}\nhttp: {", "subscribe"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, "text"), []byte("text\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			text := "site: hq-a\ngroup: hq\ndataDir: DIR/data\nraft: {listen: '127.0.0.1:0', advertise: '127.0.0.1:2'}\nfabric: {listen: '127.0.0.1:0', advertise: '127.0.0.1:3'}\n" +
				"registry:\n  type: oci\n  url: http://127.0.0.1:1\nhttp: {listen: '127.0.0.1:0'}\n"
			if !strings.Contains(text, tt.old) {
				t.Fatalf("%q is not in the file", tt.old)
			}
			text = strings.ReplaceAll(strings.Replace(text, tt.old, tt.new, 1), "DIR", dir)
			out, checkErr := checked(t, text)
			if _, err := os.Stat(filepath.Join(dir, "data")); err == nil {
				t.Error("--check made the data directory")
			}
			file := filepath.Join(dir, "f.yaml")
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			startErr := started(t, file)
			if (checkErr == nil) != (startErr == nil) {
				t.Errorf("--check says %v, the start %v", checkErr, startErr)
			}
			if (tt.want == "") != (checkErr == nil) || !strings.Contains(fmt.Sprint(checkErr), tt.want) {
				t.Errorf("--check says %v, %q; want %q", checkErr, out, tt.want)
			}
		})
	}
}
