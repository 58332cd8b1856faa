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

// systemdNotifier reports the state of the agent to systemd, as sd_notify(3) describes. It sends nothing if
// systemd has not started the agent.
type systemdNotifier struct {
	logger    *slog.Logger
	status    string // the text that "systemctl status" displays
	isService bool   // systemd has started the agent
	// watchdogTimeout is how long the agent may be silent before systemd restarts it. It is 0 if there is no limit.
	watchdogTimeout time.Duration
}

// unsetEnvironment is the first argument of the functions of package daemon. The variables from systemd must stay
// set for later notifications.
const unsetEnvironment = false

func newSystemdNotifier(logger *slog.Logger, status string) systemdNotifier {
	s := systemdNotifier{logger: logger, status: status, isService: os.Getenv("NOTIFY_SOCKET") != ""}
	if s.isService {
		s.watchdogTimeout, _ = daemon.SdWatchdogEnabled(unsetEnvironment) // a value that is not valid means no watchdog
	}
	return s
}

func (s systemdNotifier) notify(lines ...string) {
	if _, err := daemon.SdNotify(unsetEnvironment, strings.TrimSpace(strings.Join(lines, "\n"))); err != nil {
		s.warn(err)
	}
}

func (s systemdNotifier) warn(err error) { s.logger.Warn("systemd was not notified", "error", err) }

// notifyReady reports that the agent has started or was reloaded. It joins the lines of status, because
// systemd's status has only one line.
func (s systemdNotifier) notifyReady(status string) {
	s.notify(daemon.SdNotifyReady, "STATUS="+strings.Join(strings.Fields(status), " "))
}

func (s systemdNotifier) notifyStopping() { s.notify(daemon.SdNotifyStopping) }

// reload calls f, which reloads the configuration, and reports the start and the end of the reload. If f
// fails, its error is logged and added to the status.
func (s systemdNotifier) reload(f func() error) {
	s.notify(daemon.SdNotifyReloading, daemon.SdNotifyMonotonicUsec())
	status := s.status
	if err := f(); err != nil {
		s.logger.Error("the configuration was not reloaded", "error", err)
		status += "; the configuration was not reloaded: " + err.Error()
	}
	s.notifyReady(status)
}

// reportHealth reports readiness once the channel serving is closed. If systemd has a watchdog, reportHealth then
// calls checkAlive regularly until ctx ends, and notifies the watchdog after each success. If the agent hangs,
// checkAlive fails or never returns, and systemd kills and restarts the agent.
func (s systemdNotifier) reportHealth(
	ctx context.Context, serving <-chan struct{}, checkAlive func(context.Context) error,
) {
	select {
	case <-ctx.Done():
		return
	case <-serving:
		s.notifyReady(s.status)
	}

	if s.watchdogTimeout == 0 {
		return
	}
	const notificationsPerTimeout = 4
	tick := time.NewTicker(s.watchdogTimeout / notificationsPerTimeout)
	defer tick.Stop()
	for {
		if err := checkAlive(ctx); err == nil {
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

// explain adds advice to err if systemd prevents the service from using a file or directory. It returns other
// errors, and nil, unchanged.
func (s systemdNotifier) explain(err error) error {
	var pathErr *fs.PathError
	if !s.isService || !errors.As(err, &pathErr) {
		return err
	}

	switch {
	case errors.Is(err, syscall.EROFS):
		return fmt.Errorf(`%w; to let the service write there, run "systemctl edit fanoutd", and add the lines "[Service]" and "ReadWritePaths=%s"`,
			err, filepath.Dir(pathErr.Path))
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w; the service has a user of its own, and sees nothing of /home and /root: move the file to /etc/fanout, and name it there in the configuration", err)
	}
	return err
}
