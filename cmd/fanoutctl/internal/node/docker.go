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

// docker is a program whose engine is checked, too, because some engines ignore hosts.toml.
type docker struct{ cliRuntime }

// dockerInfo is a part of what "docker info" prints.
type dockerInfo struct {
	ServerVersion string
	ServerErrors  []string
	DriverStatus  [][2]string
}

func (d docker) inspect(ctx context.Context) (*problem, error) {
	out, err := commandOutput(ctx, d.name, "info", "--format", "{{json .}}")
	if err != nil {
		return nil, err
	}
	var info dockerInfo
	if err := json.Unmarshal(out, &info); err != nil {
		return nil, fmt.Errorf("reading the output of docker info: %w", err)
	}
	if len(info.ServerErrors) > 0 { // some versions succeed without an engine
		return nil, errors.New(strings.Join(info.ServerErrors, "; "))
	}
	return info.badSetting(), nil
}

func (info dockerInfo) badSetting() *problem {
	const firstWithHostsFiles = 28
	number, _, _ := strings.Cut(info.ServerVersion, ".")
	major, err := strconv.Atoi(number)
	isOld := err == nil && major < firstWithHostsFiles
	if !slices.Contains(info.DriverStatus, [2]string{"driver-type", "io.containerd.snapshotter.v1"}) {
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
