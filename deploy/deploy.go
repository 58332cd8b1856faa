// Package deploy has the files with which fanout is installed, for commands that install them.
package deploy

import _ "embed" // for the unit

// Unit is the systemd unit of the agent.
//
//go:embed fanoutd.service
var Unit []byte

// BackupService is the systemd unit that makes a backup of headquarters.
//
//go:embed fanout-backup.service
var BackupService []byte

// BackupTimer is the systemd unit that starts BackupService every day.
//
//go:embed fanout-backup.timer
var BackupTimer []byte
