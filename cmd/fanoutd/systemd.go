package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// systemd reports to systemd what the agent does, as sd_notify(3) describes. It sends nothing if systemd has not
// started the agent.
type systemd struct {
	logger   *slog.Logger
	status   string        // shown by "systemctl status"
	running  bool          // systemd has started the agent
	watchdog time.Duration // how long the agent may be silent before systemd restarts it; 0: no limit
}

func findSystemd(logger *slog.Logger, status string) systemd {
	s := systemd{logger: logger, status: status, running: os.Getenv("NOTIFY_SOCKET") != ""}
	if s.running {
		s.watchdog, _ = daemon.SdWatchdogEnabled(false) // a value that is not valid means no watchdog
	}
	return s
}

func (s systemd) notify(lines ...string) {
	if _, err := daemon.SdNotify(false, strings.TrimSpace(strings.Join(lines, "\n"))); err != nil {
		s.warn(err)
	}
}

func (s systemd) warn(err error) { s.logger.Warn("systemd was not notified", "error", err) }

// ready reports that the agent has started, or was reloaded. A status has only one line.
func (s systemd) ready(status string) {
	s.notify(daemon.SdNotifyReady, "STATUS="+strings.Join(strings.Fields(status), " "))
}

func (s systemd) stopping() { s.notify(daemon.SdNotifyStopping) }

// reload runs a function that reads the configuration again.
func (s systemd) reload(f func() error) {
	s.notify(daemon.SdNotifyReloading, daemon.SdNotifyMonotonicUsec())
	status := s.status
	if err := f(); err != nil {
		s.logger.Error("the configuration was not reloaded", "error", err)
		status += "; the configuration was not reloaded: " + err.Error()
	}
	s.ready(status)
}

// follow reports when the agent serves, and from then on that it works, as often as systemd wants to hear that.
// works returns an error, or never, if the agent hangs: systemd kills and restarts it then.
func (s systemd) follow(ctx context.Context, serving <-chan struct{}, works func(context.Context) error) {
	select {
	case <-ctx.Done():
		return
	case <-serving:
		s.ready(s.status)
	}
	if s.watchdog == 0 {
		return
	}
	tick := time.NewTicker(s.watchdog / 4)
	defer tick.Stop()
	for {
		if err := works(ctx); err == nil {
			s.notify(daemon.SdNotifyWatchdog)
		} else if ctx.Err() == nil {
			s.warn(err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// explain adds to an error what to do if systemd does not let the service use a file or directory.
func (s systemd) explain(err error) error {
	file := new(fs.PathError)
	switch {
	case !s.running || !errors.As(err, &file):
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf(`%w; to let the service write there, run "systemctl edit fanoutd", and add the lines "[Service]" and "ReadWritePaths=%s"`,
			err, filepath.Dir(file.Path))
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w; the service has a user of its own, and sees nothing of /home and /root: move the file to /etc/fanout, and name it there in the configuration", err)
	}
	return err
}
