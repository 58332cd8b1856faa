package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// docker is the runtime that is used through the command docker. The settings of its engine are checked, too,
// because some engines ignore the node's hosts.toml files.
type docker struct{ cliRuntime }

// dockerInfo has the fields that the check needs from the output of "docker info".
type dockerInfo struct {
	ServerVersion string
	ServerErrors  []string
	DriverStatus  [][2]string // pairs of a key and a value that describe the storage driver
}

// inspect implements runtime.
func (d docker) inspect(ctx context.Context) (*problem, error) {
	out, err := commandOutput(ctx, d.name, "info", "--format", "{{json .}}")
	if err != nil {
		return nil, err
	}

	var info dockerInfo
	if err := json.Unmarshal(out, &info); err != nil {
		return nil, fmt.Errorf("reading the output of docker info: %w", err)
	}
	// In some versions, "docker info" succeeds although the engine does not answer, and only lists the errors.
	if len(info.ServerErrors) > 0 {
		return nil, errors.New(strings.Join(info.ServerErrors, "; "))
	}
	return info.badSetting(), nil
}

// badSetting returns the reason why the engine ignores hosts.toml, or nil if it finds none. Docker reads
// hosts.toml from version 28 on, and only with containerd's image store.
func (info dockerInfo) badSetting() *problem {
	const firstWithHostsFiles = 28
	number, _, _ := strings.Cut(info.ServerVersion, ".")
	major, err := strconv.Atoi(number)
	isOld := err == nil && major < firstWithHostsFiles

	usesContainerdStore := slices.Contains(info.DriverStatus, [2]string{"driver-type", "io.containerd.snapshotter.v1"})
	if !usesContainerdStore {
		fix := `set "features": {"containerd-snapshotter": true} in /etc/docker/daemon.json, and restart Docker; ` +
			"that hides the images and containers that it has now"
		if isOld {
			fix = "upgrade to Docker 28 or later, " + fix
		}
		return &problem{
			cause:  "classic-store",
			detail: "Docker uses its classic image store, which ignores the files",
			fix:    fix,
		}
	}

	if isOld {
		return &problem{
			cause:  "old-runtime",
			detail: "Docker " + info.ServerVersion + " ignores the files",
			fix:    "upgrade to Docker 28 or later",
		}
	}
	return nil
}
