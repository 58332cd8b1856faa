// Package verifier describes verifiers. A verifier is a program that decides whether an image may leave
// headquarters, such as cosign. A policy names verifiers, and the configuration of each member says which program a
// name stands for.
package verifier

import (
	"fmt"
	"regexp"
	"time"
)

const (
	// MaxRequired is the number of verifiers that one policy may require.
	MaxRequired = 8
	// DefaultTimeout applies to a verifier without a timeout of its own.
	DefaultTimeout = time.Minute
	// MinTimeout and MaxTimeout are the limits of a timeout.
	MinTimeout = time.Second
	MaxTimeout = time.Hour
)

var namePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$`)

// IsValidName reports whether a verifier can have a name.
func IsValidName(name string) bool { return namePattern.MatchString(name) }

// CheckNames returns an error unless a policy can require these verifiers.
func CheckNames(names []string) error {
	if len(names) > MaxRequired {
		return fmt.Errorf("%d verifiers, at most %d are allowed", len(names), MaxRequired)
	}
	for _, name := range names {
		if !IsValidName(name) {
			return fmt.Errorf("%.80q is not a valid name; use at most 63 lower-case letters, digits, '.', '_' and '-'", name)
		}
	}
	return nil
}
