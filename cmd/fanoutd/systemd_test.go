package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// manager is the end of the socket that systemd has.
type manager struct {
	t      *testing.T
	socket *net.UnixConn
}

func newManager(t *testing.T) *manager {
	t.Helper()
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(t.TempDir(), "notify"), Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return &manager{t, l}
}

// hears waits for a message, and skips those that say again that the agent works.
func (m *manager) hears(want string) {
	m.t.Helper()
	if err := m.socket.SetReadDeadline(time.Now().Add(startTimeout)); err != nil {
		m.t.Fatal(err)
	}
	for buf := make([]byte, 4096); ; {
		n, err := m.socket.Read(buf)
		if err != nil {
			m.t.Fatal(err)
		}
		if got := string(buf[:n]); strings.Contains(got, want) {
			return
		} else if got != "WATCHDOG=1" {
			m.t.Fatalf("systemd heard %q, want %q", got, want)
		}
	}
}

// TestSystemd runs an agent as a service of Type=notify: it is ready when it answers, works, is reloaded, and stops.
func TestSystemd(t *testing.T) { // sets the environment
	m, dir := newManager(t), t.TempDir()
	t.Setenv("NOTIFY_SOCKET", m.socket.LocalAddr().String())
	t.Setenv("WATCHDOG_USEC", "100000")
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	file := filepath.Join(dir, "f.yaml")
	write := func(more string) {
		text := fmt.Sprintf("site: hq-a\ngroup: hq\ndataDir: %s/data\nraft: {listen: '127.0.0.1:0', advertise: '127.0.0.1:2'}\n"+
			"fabric: {listen: '127.0.0.1:0', advertise: '127.0.0.1:3', socketGroup: '%d'}\nregistry: {type: none}\nhttp: {listen: '127.0.0.1:0'}\n%s",
			dir, os.Getgid(), more)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	cmd := rootCommand(io.Discard)
	cmd.SetArgs([]string{"--config", file})
	ended := make(chan error, 1)
	go func() { ended <- cmd.ExecuteContext(ctx) }()

	m.hears("READY=1\nSTATUS=site hq-a of group hq")
	if fi, err := os.Stat(filepath.Join(dir, "data", "fanoutd.sock")); err != nil || fi.Mode().Perm() != 0o660 {
		t.Errorf("the socket: %v, %v; its group must be able to use it", fi, err)
	}
	m.hears("WATCHDOG=1")
	for more, status := range map[string]string{
		"limits: {download: 1Mbps}\n": "site hq-a of group hq",
		"unknown: key\n":              "site hq-a of group hq; the configuration was not reloaded: ",
	} {
		write(more)
		if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		m.hears("RELOADING=1\nMONOTONIC_USEC=")
		m.hears("READY=1\nSTATUS=" + status)
	}
	stop()
	m.hears("STOPPING=1")
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// TestSystemd_HangingAgent: systemd hears nothing more from an agent that does not answer, so that it restarts it.
func TestSystemd_HangingAgent(t *testing.T) { // sets the environment
	m := newManager(t)
	t.Setenv("NOTIFY_SOCKET", m.socket.LocalAddr().String())
	s := systemdNotifier{logger: slog.New(slog.DiscardHandler), watchdogTimeout: 4 * time.Millisecond}
	serving, asked := make(chan struct{}), 0
	ctx, stop := context.WithCancel(t.Context())
	close(serving)
	s.reportHealth(ctx, serving, func(context.Context) error {
		if asked++; asked == 3 {
			stop()
		}
		return errors.New("no answer")
	})
	s.notifyStopping()
	for _, want := range []string{"READY=1", "STOPPING=1"} {
		buf := make([]byte, 100)
		if n, err := m.socket.Read(buf); err != nil || !strings.HasPrefix(string(buf[:n]), want) {
			t.Errorf("systemd heard %q, %v; want %q", buf[:n], err, want)
		}
	}
}

// TestSystemd_Explain: under systemd, the error of a start on a file system that the unit protects says how to open it.
func TestSystemd_Explain(t *testing.T) {
	t.Parallel()
	s := systemdNotifier{isService: true}
	err := fmt.Errorf("making dataDir: %w", &fs.PathError{Op: "mkdir", Path: "/data/fanout", Err: syscall.EROFS})
	if got := s.explain(err); !errors.Is(got, syscall.EROFS) || !strings.Contains(got.Error(), `"ReadWritePaths=/data"`) {
		t.Errorf("got %v", got)
	}
	unreadable := &fs.PathError{Op: "open", Path: "/root/ca.crt", Err: syscall.EACCES}
	if got := s.explain(unreadable); !errors.Is(got, fs.ErrPermission) || !strings.Contains(got.Error(), "move the file to /etc/fanout") {
		t.Errorf("got %v", got)
	}
	if got := (systemdNotifier{}).explain(err); got != err {
		t.Errorf("without systemd: %v", got)
	}
}

// TestSystemd_Messages: the messages are those of sd_notify(3), also on an abstract socket.
func TestSystemd_Messages(t *testing.T) { // sets the environment
	for _, socket := range []string{filepath.Join(t.TempDir(), "notify"), "@fanout-test-" + strconv.Itoa(os.Getpid())} {
		l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		t.Setenv("NOTIFY_SOCKET", socket)
		s := systemdNotifier{logger: slog.New(slog.DiscardHandler), status: "two\nlines", watchdogTimeout: time.Hour}
		serving := make(chan struct{})
		close(serving)
		ctx, stop := context.WithCancel(t.Context())
		s.reportHealth(ctx, serving, func(context.Context) error { stop(); return nil })
		s.reload(func() error { return nil })
		s.notifyStopping()
		const ready = `READY=1\nSTATUS=two lines`
		for _, want := range []string{ready, `WATCHDOG=1`, `RELOADING=1\nMONOTONIC_USEC=[1-9][0-9]+`, ready, `STOPPING=1`} {
			buf := make([]byte, 1000)
			n, err := l.Read(buf)
			if err != nil || !regexp.MustCompile("^"+want+"$").Match(buf[:n]) {
				t.Errorf("%s: got %q, %v; want %s", socket, buf[:n], err, want)
			}
		}
	}
}

func TestFindSystemd(t *testing.T) { // sets the environment
	for _, tt := range []struct {
		socket, usec, pid string
		want              systemdNotifier
	}{
		{"", "", "", systemdNotifier{}},
		{"", "2000000", "", systemdNotifier{}},
		{"/x", "", "", systemdNotifier{isService: true}},
		{"/x", "2000000", "", systemdNotifier{isService: true, watchdogTimeout: 2 * time.Second}},
		{"/x", "2000000", strconv.Itoa(os.Getpid()), systemdNotifier{isService: true, watchdogTimeout: 2 * time.Second}},
		{"/x", "2000000", strconv.Itoa(os.Getpid() + 1), systemdNotifier{isService: true}},
		{"/x", "soon", "", systemdNotifier{isService: true}},
	} {
		t.Setenv("NOTIFY_SOCKET", tt.socket)
		t.Setenv("WATCHDOG_USEC", tt.usec)
		t.Setenv("WATCHDOG_PID", tt.pid)
		if got := newSystemdNotifier(nil, ""); got != tt.want {
			t.Errorf("%+v: got %+v", tt, got)
		}
	}
	t.Setenv("NOTIFY_SOCKET", "")
	var log strings.Builder
	if newSystemdNotifier(slog.New(slog.NewTextHandler(&log, nil)), "").notifyReady("up"); log.Len() > 0 {
		t.Errorf("without systemd: %s", log.String())
	}
}
