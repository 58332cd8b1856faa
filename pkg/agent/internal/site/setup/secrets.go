package setup

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/fanout-io/fanout/pkg/config"
)

// warnReadableSecrets returns a warning for each file with a key, password or secret that all users of the
// machine can read.
func warnReadableSecrets(cfg *config.Config) (warnings []config.Warning) {
	type secret struct{ key, file string }
	files := []secret{
		{"tls.key", cfg.TLS.Key},
		{"http.tls.key", cfg.HTTP.TLS.Key},
		{"registry.tls.key", cfg.Registry.TLS.Key},
		{"registry.passwordFile", cfg.Registry.PasswordFile},
		{"webhook.secretFile", cfg.Webhook.SecretFile},
		{"reporter.tokenFile", cfg.Reporter.TokenFile},
	}
	for _, n := range cfg.Notify {
		files = append(files, secret{"notify", n.URLFile}, secret{"notify", n.SecretFile})
	}
	for _, l := range cfg.Rollouts.Logins {
		files = append(files, secret{"rollouts.logins", l.TokenFile}, secret{"rollouts.logins", l.PasswordFile})
	}

	for _, f := range files {
		if f.file != "" && !isMountedSecret(f.file) && isReadableByAll(f.file) {
			warnings = append(warnings, config.Warning{
				Problem: fmt.Sprintf("all users of this machine can read %s, the file of %s", f.file, f.key),
				Fix:     "let only the agent's user read it: give it to that user, and run chmod 600 " + f.file,
			})
		}
	}
	return warnings
}

// isMountedSecret reports whether a file is a secret that Kubernetes or Docker has mounted into a container.
// Kubernetes gives such files the mode 0644 by default, but the container has no other users who could read
// them.
func isMountedSecret(file string) bool {
	target, err := os.Readlink(file)
	isFromKubernetes := err == nil && strings.HasPrefix(target, "..data/") // its files are links into this directory
	return isFromKubernetes || strings.HasPrefix(file, "/run/secrets/")
}

// isReadableByAll reports whether users who are neither the owner of a file nor in its group can read it. That
// requires their read permission on the file, and their execute permission on all directories above it.
func isReadableByAll(file string) bool {
	path, err := filepath.Abs(file)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		return false // the agent can't read the file either, and reports that elsewhere
	}

	const othersRead, othersExecute os.FileMode = 0o004, 0o001
	if !hasPermission(path, othersRead) {
		return false
	}
	for path != filepath.Dir(path) { // until the root is reached
		path = filepath.Dir(path)
		if !hasPermission(path, othersExecute) {
			return false
		}
	}
	return true
}

// hasPermission reports whether a file or directory exists, and has the given permission bit.
func hasPermission(path string, bit os.FileMode) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().Perm()&bit != 0
}
