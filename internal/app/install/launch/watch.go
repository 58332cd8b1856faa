package launch

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/fanout-io/fanout/internal/upgrade"
)

// To a candidate, the launcher is its service manager: it gets the notifications of sd_notify(3), and has a
// watchdog. To systemd, the launcher is the service.

const (
	notifySocket    = "NOTIFY_SOCKET"
	watchdogTimeout = "WATCHDOG_USEC"
	watchdogProcess = "WATCHDOG_PID"

	// trialSilence is how long a candidate may be silent in its trial. After that, it has maxSilence, as in the unit.
	trialSilence = time.Minute
	maxSilence   = 5 * time.Minute
	// stopTimeout is how long a candidate may take to stop. It is shorter than systemd's limit for the launcher.
	stopTimeout = time.Minute
)

// watch runs a candidate until it ends or hangs, or until ctx ends.
func (l *Launcher) watch(ctx context.Context, path, digest string) upgrade.End {
	// The kernel kills the candidate when the thread that has started it ends.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	reloads := make(chan os.Signal, 1)
	signal.Notify(reloads, syscall.SIGHUP)
	defer signal.Stop(reloads)

	socket, err := listenForNotifications()
	if err != nil {
		return upgrade.End{Kind: upgrade.Crashed, Detail: err.Error()}
	}
	defer socket.close()

	log := &logTail{out: l.Stderr}
	cmd := exec.CommandContext(ctx, path, l.Args...)
	cmd.Env = append(environmentWithout(notifySocket, watchdogTimeout, watchdogProcess),
		l.originOf(digest, true /* isWatched */),
		notifySocket+"="+socket.address(),
		fmt.Sprintf("%s=%d", watchdogTimeout, trialSilence.Microseconds()),
	)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = diesWithParent()
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = stopTimeout
	if err := cmd.Start(); err != nil {
		return upgrade.End{Kind: upgrade.Crashed, Detail: explainStart(err).Error()}
	}

	hasHung := l.supervise(cmd, socket.receive(cmd.Process.Pid), reloads)
	if hasHung {
		return upgrade.End{Kind: upgrade.Hung, Log: log.lines()}
	}
	return upgrade.End{Kind: upgrade.Crashed, Detail: cmd.ProcessState.String(), Log: log.lines()}
}

// supervise waits for the end of a started candidate, and kills it if it hangs.
func (l *Launcher) supervise(cmd *exec.Cmd, notifications <-chan string, reloads <-chan os.Signal) (hasHung bool) {
	ended := make(chan struct{})
	go func() {
		_ = cmd.Wait() // The result is in cmd.ProcessState.
		close(ended)
	}()

	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	started := time.Now()
	// lastSign stays zero until the candidate is ready. Before that, only the limit of the trial applies.
	var lastSign time.Time
	hasPassed := false

	for {
		select {
		case <-ended:
			return hasHung

		case <-reloads:
			// A candidate that is not ready has no handler yet, and is about to read its configuration anyway.
			if !lastSign.IsZero() {
				_ = cmd.Process.Signal(syscall.SIGHUP)
			}

		case message := <-notifications:
			lastSign = time.Now()
			forward(message)

		case <-tick.C:
			_, _ = daemon.SdNotify(false /* unsetEnvironment */, daemon.SdNotifyWatchdog)
			hasPassed = hasPassed || l.hasPassedTrial()
			if isHanging(hasPassed, started, lastSign) {
				hasHung = true
				_ = cmd.Process.Kill()
			}
		}
	}
}

// isHanging reports whether a candidate has been silent, or in its trial, for too long.
func isHanging(hasPassed bool, started, lastSign time.Time) bool {
	isSilentFor := func(limit time.Duration) bool { return !lastSign.IsZero() && time.Since(lastSign) >= limit }
	if hasPassed {
		return isSilentFor(maxSilence)
	}

	// An agent that works ends its trial by itself, and names the check that it has failed.
	longestTrial := upgrade.TrialLimit + upgrade.TrialTime
	return isSilentFor(trialSilence) || time.Since(started) >= longestTrial+trialSilence
}

// hasPassedTrial reports whether the running candidate has stored the end of its trial.
func (l *Launcher) hasPassedTrial() bool {
	dir, err := upgrade.OpenDir(l.DataDir)
	if err != nil {
		return false
	}
	candidate := dir.State().Candidate
	isFinal := candidate == nil
	return isFinal || candidate.Phase == upgrade.Passed
}

// forward passes a candidate's notification on to systemd, if that has started the launcher. The service outlasts the
// candidate, so systemd must not hear that it stops.
func forward(message string) {
	lines := slices.DeleteFunc(strings.Split(message, "\n"), func(line string) bool { return line == daemon.SdNotifyStopping })
	if len(lines) > 0 {
		_, _ = daemon.SdNotify(false /* unsetEnvironment */, strings.Join(lines, "\n"))
	}
}
