package service

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/fanout-io/fanout/deploy"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
)

// These are the units of the daily backup.
const (
	backupService = "fanout-backup.service"
	backupTimer   = "fanout-backup.timer"
)

// EnableBackups turns on the daily backup of a member of headquarters. It does not start the agent.
func (s *Systemd) EnableBackups(ctx context.Context) error {
	serviceErr := s.addUnit(ctx, backupService, deploy.BackupService)
	timerErr := s.addUnit(ctx, backupTimer, deploy.BackupTimer)
	err := errors.Join(serviceErr, timerErr)
	if err == nil {
		err = runCommand(ctx, "systemctl", "enable", "--now", backupTimer) // this also reloads the units
	}
	if err != nil {
		return fmt.Errorf("the daily backup is off (see docs/operate/backup.md): %w", err)
	}
	return nil
}

// addUnit writes a unit file, unless a package or the administrator has already installed a unit with that
// name.
func (s *Systemd) addUnit(ctx context.Context, name string, text []byte) error {
	if runCommand(ctx, "systemctl", "cat", name) == nil {
		return nil
	}
	err := atomicfile.Create(filepath.Join(s.UnitDir, name), text, 0o644)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}
