package local

import (
	"errors"
	"fmt"
	"net/http"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/config"
)

// FreeSpace returns the number of free bytes on the disk that contains dir. It returns false if the disk can't
// be measured.
func FreeSpace(e *env.Env, dir string) (int64, bool) {
	free, _, ok := e.DiskSpace(dir)
	return free, ok
}

// DiskOf measures the disk that contains dir, for the site's health report. It returns nil if the disk can't
// be measured.
func DiskOf(e *env.Env, dir string) *treev1.Disk {
	free, total, ok := e.DiskSpace(dir)
	if !ok {
		return nil
	}
	return &treev1.Disk{Free: notice.RoundFree(free, total), Total: total}
}

// WithFreeSpace adds the free disk space to a server error of the embedded registry, because that registry
// reports a full disk only as status 500. If the disk is full, the result is a *causes.DiskFullError. Other
// errors are returned unchanged.
func WithFreeSpace(e *env.Env, cfg config.Registry, err error) error {
	if cfg.Type != "embedded" {
		return err
	}
	var registryErr *registry.Error
	if !errors.As(err, &registryErr) || registryErr.Status < http.StatusInternalServerError {
		return err
	}

	freeBytes, ok := FreeSpace(e, cfg.Data)
	if !ok {
		return err
	}

	if freeBytes >= notice.MinFree {
		return fmt.Errorf("%w; the disk of the embedded registry has %s left", err, phrase.Bytes(freeBytes))
	}
	return &causes.DiskFullError{Err: err, FreeBytes: freeBytes}
}
