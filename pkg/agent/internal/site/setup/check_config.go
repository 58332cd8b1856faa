// Package setup turns a configuration into the inputs from which an agent is built: certificates, keys, the
// socket, and the settings of its libraries. It reads and checks the files that the configuration names. It
// has no state and makes no connections.
package setup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Check returns an error with all reasons why an agent can't start with a configuration. It reads the files
// that the configuration names, but writes nothing and connects to nothing. If anyTime is true, it accepts a
// certificate that has expired or is not valid yet.
func Check(cfg *config.Config, anyTime bool) error {
	// Only the errors matter here. The nil arguments are parts of a running agent.
	id, identityErr := LoadIdentity(nil /* env */, cfg, anyTime, nil /* logger */)
	_, certErr := LoadHTTPCert(cfg)
	_, accessErr := LoadRegistryAccess(cfg, id, nil /* accessTable */, slog.New(slog.DiscardHandler))
	_, loginErr := LoadLogin(nil /* env */, cfg)
	_, trustErr := LoadTrust(cfg, slog.New(slog.DiscardHandler))
	_, initialErr := LoadInitialAccess(cfg)

	return errors.Join(
		identityErr, certErr, accessErr, loginErr, trustErr, initialErr,
		checkPaths(cfg), checkRegistryConfig(cfg.Registry), checkTreeConfig(cfg), CheckReporterToken(cfg),
	)
}

// Warnings describes the settings with which an agent starts, but does not work as the file's author intended.
func Warnings(cfg *config.Config) []config.Warning {
	warnings := cfg.Warnings()
	if err := catalog.ValidateSettings(desired.Settings(cfg)); err != nil {
		warnings = append(warnings, config.Warning{
			Fix: "correct that key",
			Problem: fmt.Sprintf(
				"the group will not take labels, subscribe, publish and drift from this file: %v", err),
		})
	}

	if file := cfg.Webhook.SecretFile; file != "" {
		if secret, err := files.ReadFile(file); err == nil && textfile.Value(secret) == "" {
			warnings = append(warnings, config.Warning{
				Fix: "write the secret into it",
				Problem: fmt.Sprintf(
					"webhook.secretFile %s is empty, so notifications are taken from anybody", file),
			})
		}
	}

	for _, n := range cfg.Notify {
		if _, err := n.Address(); err != nil {
			warnings = append(warnings, config.Warning{
				Fix:     "correct that file; it is read for each notification",
				Problem: fmt.Sprintf("notifications are not sent: %v", err),
			})
		}
	}

	warnings = append(warnings, warnAuthority(cfg)...)
	warnings = append(warnings, warnRegistryCert(cfg)...)
	return append(warnings, warnReadableSecrets(cfg)...)
}

// warnAuthority returns a warning if the configured certificate authority can't be loaded.
func warnAuthority(cfg *config.Config) []config.Warning {
	dir := cfg.Authority.Dir
	if dir == "" {
		return nil
	}

	_, err := identity.LoadAuthority(dir, cfg.TLS.TrustDomain)
	if err == nil {
		return nil
	}

	_, statErr := os.Stat(filepath.Join(dir, identity.CACertFile))
	hasOtherMembers := len(cfg.Raft.Members) >= 2
	if errors.Is(statErr, fs.ErrNotExist) && hasOtherMembers {
		return nil // another member sends a copy of the authority
	}

	fix := "correct authority.dir"
	if errors.Is(err, identity.ErrNotYetValid) {
		fix = FixEarlyAuthority
	}
	return []config.Warning{{
		Fix:     fix,
		Problem: fmt.Sprintf("this agent can't issue certificates: %v", err),
	}}
}

// FixEarlyAuthority is the advice for a certificate authority that is not valid yet.
const FixEarlyAuthority = "check the date here; if it is right, the certificate authority was made while a clock was ahead: " +
	"wait until it begins, or install headquarters again if it is new"

// checkPaths returns an error if a file is in the way of a configured directory or of the socket, or if the
// socket's group does not exist.
func checkPaths(cfg *config.Config) error {
	dirs := []struct{ key, path string }{
		{"dataDir", cfg.DataDir},
		{"registry.data", cfg.Registry.Data},
		{"fabric.socket", filepath.Dir(cfg.Fabric.Socket)},
	}

	var errs []error
	for _, p := range dirs {
		if file := fileInPath(p.path); file != "" {
			errs = append(errs, fmt.Errorf("%s: %s is a file, and must be a folder; choose another path", p.key, file))
		}
	}

	if _, err := socketGroup(cfg.Fabric); err != nil {
		errs = append(errs, err)
	}
	if fi, err := os.Lstat(cfg.Fabric.Socket); err == nil && fi.Mode()&os.ModeSocket == 0 {
		errs = append(errs, fmt.Errorf("fabric.socket: %s exists and is not a socket; choose another path", cfg.Fabric.Socket))
	}
	return errors.Join(errs...)
}

// fileInPath returns the file that keeps path from being a directory, or "" if there is none. For example, it
// returns /data for /data/fanout/store if /data is a regular file.
func fileInPath(path string) string {
	for path != "" {
		if fi, err := os.Stat(path); err == nil {
			if fi.IsDir() {
				return ""
			}
			return path
		}

		above := filepath.Dir(path)
		if above == path {
			return ""
		}
		path = above
	}
	return ""
}

// checkRegistryConfig returns an error if no registry client can be created from the configuration.
func checkRegistryConfig(r config.Registry) error {
	if r.Type == "none" {
		return nil
	}

	clientConfig := ConfiguredRegistry(r)
	if r.Type == "embedded" {
		clientConfig.URL = "http://127.0.0.1" // a placeholder: the real URL is known only when the registry listens
	}
	_, err := registry.New(clientConfig)
	return err
}

// checkTreeConfig checks the settings for package tree. It uses placeholders for the values that only a
// running agent has.
func checkTreeConfig(cfg *config.Config) error {
	treeConfig := ConfiguredTree(cfg)
	// The incarnation is the ID of the agent's data. The real one is in the data directory.
	treeConfig.Incarnation = "unknown"
	treeConfig.Dial = func(context.Context, string) (grpc.ClientConnInterface, error) {
		return nil, errors.New("not connected")
	}
	return tree.Check(treeConfig)
}

// Faults returns the faults of a configuration, and of the access file that it names. A fault is a setting
// that can't do what its author meant.
func Faults(cfg *config.Config) []string {
	out := slices.Clone(cfg.Faults)
	table, _ := LoadInitialAccess(cfg) // Check reports the error
	for _, text := range append(faults.Patterns(table, cfg.Group), faults.GrantsOnly(table)...) {
		out = append(out, "access.initial: "+cfg.Access.Initial+": "+text)
	}
	return out
}

// RefuseFaults returns an error if a configuration has faults. It is for checks and reloads: faults do not
// prevent an agent from starting.
func RefuseFaults(cfg *config.Config) error {
	if found := Faults(cfg); len(found) > 0 {
		return errors.New(faults.Join(found))
	}
	return nil
}
