package config

import (
	"cmp"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/verifier"
)

// Verifier is a program that decides whether an image may leave headquarters.
type Verifier struct {
	// Name is the name by which policies require the verifier.
	Name string `yaml:"name"`
	// Command is the absolute path of the program, followed by its arguments. The agent appends the image.
	Command []string `yaml:"command"`
	// Timeout limits one run. If it is 0, the limit is one minute.
	Timeout time.Duration `yaml:"timeout"`
}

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
		timeout := cmp.Or(entry.Timeout, verifier.DefaultTimeout)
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
