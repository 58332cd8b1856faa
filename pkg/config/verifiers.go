package config

import (
	"path/filepath"

	"github.com/fanout-io/fanout/internal/verifier"
)

// validateVerifiers checks the key verifiers. It does not look for the programs, since an agent must start without
// them, and then reports that they are missing.
func (c *Config) validateVerifiers(v *validator) {
	const key = "verifiers"
	if len(c.Verifiers) > 0 && !c.Headquarters() {
		v.fail(key, "is only for headquarters, which publishes the images; remove it")
	}

	isListed := map[string]bool{}
	for i, entry := range c.Verifiers {
		nameErr := verifier.CheckNames([]string{entry.Name})
		timeout := entry.TimeoutOrDefault()
		switch {
		case nameErr != nil:
			v.failItem(key, i, "name: %v", nameErr)
		case isListed[entry.Name]:
			v.failItem(key, i, "%s is listed twice; remove one of them", entry.Name)
		case len(entry.Command) == 0 || !filepath.IsAbs(entry.Command[0]):
			v.failItem(key, i, "%s: command must begin with the absolute path of a program; write a list such as "+
				"[/usr/bin/cosign, verify, --key, /etc/fanout/cosign.pub]", entry.Name)
		case timeout < verifier.MinTimeout || timeout > verifier.MaxTimeout:
			v.failItem(key, i, "%s: timeout %v is out of range; write a duration from 1s to 1h", entry.Name, timeout)
		}
		isListed[entry.Name] = true
	}
}
