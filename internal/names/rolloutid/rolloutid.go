// Package rolloutid creates and checks the IDs of rollouts.
package rolloutid

import (
	"crypto/rand"
	"strings"
)

// An ID consists of Length characters from alphabet.
const (
	Length   = 10
	alphabet = "abcdefghijklmnopqrstuvwxyz234567"
)

// New returns a random ID.
func New() string { return strings.ToLower(rand.Text()[:Length]) }

// Valid reports whether id has the form of an ID.
func Valid(id string) bool { return len(id) == Length && strings.Trim(id, alphabet) == "" }
