package node

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
)

// containerd is a runtime that is used through the Container Runtime Interface (CRI). Its configuration is
// checked, too, because some settings make containerd ignore the hosts.toml files that "fanoutctl mirror" has
// written.
type containerd struct {
	cri
	// configPath is the path of containerd's configuration. If it is empty, the default path is used.
	configPath string
}

// inspect implements runtime. It returns a bad setting even if containerd does not answer, since the setting
// may be the reason.
func (c containerd) inspect(ctx context.Context) (*problem, error) {
	_, noAnswerErr := c.cri.inspect(ctx) // the CRI only shows whether containerd answers

	dump, err := c.dumpConfig(ctx)
	if err != nil {
		// Skip the check of the settings: the command containerd may just not be in PATH. The test pulls still
		// show whether the runtime uses the node's files.
		return nil, noAnswerErr
	}
	return badContainerdSetting(dump, c.configFile()), noAnswerErr
}

func (c containerd) configFile() string { return cmp.Or(c.configPath, "/etc/containerd/config.toml") }

// dumpConfig returns containerd's effective configuration as TOML, including imported files and defaults. It
// runs containerd's command, because version 2 does not report these settings through the CRI.
func (c containerd) dumpConfig(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return commandOutput(ctx, "containerd", "--config", c.configFile(), "config", "dump")
}

// pauseImage implements runtime. It returns the image that each pod needs for its sandbox, or "" if that is not
// known. Versions 1 and 2 of the configuration have different keys for it.
func (c containerd) pauseImage(ctx context.Context) string {
	var config struct {
		Plugins map[string]struct {
			SandboxImage string                   `toml:"sandbox_image"`
			PinnedImages struct{ Sandbox string } `toml:"pinned_images"`
		}
	}

	dump, err := c.dumpConfig(ctx)
	if err != nil {
		return ""
	}
	if err := toml.Unmarshal(dump, &config); err != nil {
		return ""
	}
	return cmp.Or(config.Plugins[imagePluginV2].PinnedImages.Sandbox, config.Plugins[imagePluginV1].SandboxImage)
}

// These are the names of the plugin that pulls images for the kubelet, in versions 1 and 2 of containerd.
const (
	imagePluginV1 = "io.containerd.grpc.v1.cri"
	imagePluginV2 = "io.containerd.cri.v1.images"
)

// badContainerdSetting returns the setting that prevents containerd from reading the node's files, or nil if
// it finds none. dump is the result of dumpConfig, and file is the path of the configuration, for the advice.
func badContainerdSetting(dump []byte, file string) *problem {
	var config struct {
		Disabled []string `toml:"disabled_plugins"`
		Plugins  map[string]struct{ Registry registrySettings }
	}
	if toml.Unmarshal(dump, &config) != nil {
		return nil // settings that can't be read are not checked
	}

	plugin := imagePluginV1
	_, isVersion2 := config.Plugins[imagePluginV2]
	if isVersion2 {
		plugin = imagePluginV2
	}

	// The kubelet needs the plugin that pulls images, and in both versions also the plugin that serves the CRI.
	// That one has the name imagePluginV1, or the short name "cri".
	isNeeded := func(name string) bool { return name == plugin || name == imagePluginV1 || name == "cri" }
	if slices.ContainsFunc(config.Disabled, isNeeded) {
		return &problem{
			cause:  "cri-disabled",
			detail: "containerd's plugin for Kubernetes is disabled",
			fix:    "remove it from disabled_plugins in " + file + ", and restart containerd",
		}
	}
	return badRegistrySetting(config.Plugins[plugin].Registry, isVersion2, file)
}

// registrySettings is the table "registry" of the plugin that pulls images.
type registrySettings struct {
	ConfigPath string `toml:"config_path"` // the directories with hosts.toml files, separated by colons
	Mirrors    map[string]any
}

// badRegistrySetting is the part of badContainerdSetting that checks where containerd looks for hosts.toml.
func badRegistrySetting(settings registrySettings, isVersion2 bool, file string) *problem {
	dirs := strings.Split(settings.ConfigPath, ":")
	isMirrorDir := func(dir string) bool { return path.Clean(dir) == mirror.ContainerdDir }
	setPathHint := fmt.Sprintf("set config_path = %q for the registries in %s, and restart containerd", mirror.ContainerdDir, file)

	switch {
	case len(settings.Mirrors) > 0:
		return &problem{
			cause:  "registry-mirrors",
			fix:    "remove registry.mirrors, " + setPathHint,
			detail: "containerd has registry.mirrors, which can't be combined with the files in config_path",
		}
	case settings.ConfigPath == "":
		return &problem{
			cause:  "config-path",
			detail: "containerd has no config_path, so it can ignore the files",
			fix:    setPathHint,
		}
	case !slices.ContainsFunc(dirs, isMirrorDir):
		return &problem{
			cause: "config-path",
			fix:   setPathHint,
			detail: fmt.Sprintf("containerd's config_path is %s, but the files are in %s",
				settings.ConfigPath, mirror.ContainerdDir),
		}
	case isVersion2 && len(dirs) > 1:
		return &problem{
			cause:  "config-path-colon",
			fix:    setPathHint,
			detail: "containerd's config_path is a list with a colon, which version 2.2 can ignore",
		}
	}
	return nil
}
