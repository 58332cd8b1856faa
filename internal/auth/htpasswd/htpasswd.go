// Package htpasswd reads files of users and bcrypt hashes, as "htpasswd -B" writes them, and verifies passwords.
package htpasswd

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/crypto/bcrypt"

	"github.com/fanout-io/fanout/internal/files/textfile"
)

// MaxCost is the highest cost of a hash. Verifying one takes about a second.
const MaxCost = 14

// hashLength is the length of every bcrypt hash.
const hashLength = 60

// FileName is the name of the file in the directory that init or join has written.
const FileName = "htpasswd"

// Users are the users of a file.
type Users struct {
	hashes map[string][][]byte // a user of a file has one
	// decoy is verified for unknown users, so that an answer takes as long as for others.
	decoy []byte
	verifier
}

// New returns users that are not from a file. Each may have several passwords. A hash that CheckHash refuses is ignored.
func New(hashes map[string][][]byte) *Users {
	u := &Users{hashes: map[string][][]byte{}, verifier: newVerifier()}
	for user, list := range hashes {
		for _, hash := range list {
			if CheckHash(hash) == nil {
				u.hashes[user] = append(u.hashes[user], hash)
				u.decoy = hash
			}
		}
	}
	return u
}

// Names returns the names of all users, in order.
func (u *Users) Names() []string { return slices.Sorted(maps.Keys(u.hashes)) }

// CheckHash returns an error unless a hash is one of bcrypt that can be verified in time.
func CheckHash(hash []byte) error {
	cost, err := bcrypt.Cost(hash)
	if err != nil || len(hash) != hashLength || cost > MaxCost {
		return fmt.Errorf("is not a bcrypt hash with a cost of at most %d", MaxCost)
	}
	return nil
}

// Parse reads a file. name is its name in errors, which are joined, one per line. A file without users is valid,
// so that the last password can be removed.
func Parse(name string, data []byte) (*Users, error) {
	text, invalid := textfile.Decode(data)
	if invalid != nil {
		return nil, fmt.Errorf("%s:%d: %s", name, invalid.Line, invalid.Text)
	}
	users := &Users{hashes: map[string][][]byte{}, verifier: newVerifier()}
	lineOfUser := map[string]int{}
	var errs []error
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		user, hash, err := parseLine(name, line)
		if first := lineOfUser[user]; err == nil && first > 0 {
			err = fmt.Errorf("%s is also in line %d; remove one of the two", user, first)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s:%d: %w", name, i+1, err))
			continue
		}
		lineOfUser[user] = i + 1
		users.hashes[user] = [][]byte{hash}
		users.decoy = hash
	}
	return users, errors.Join(errs...)
}

func parseLine(file, line string) (user string, hash []byte, err error) {
	user, text, ok := strings.Cut(line, ":")
	if !ok || user == "" {
		return "", nil, fmt.Errorf("is not NAME:HASH; write the line with: htpasswd -B %s NAME", file)
	}
	fix := fmt.Sprintf("write it again with: htpasswd -B %s %s", file, user)
	if kind := weakHashKind(text); kind != "" {
		return "", nil, fmt.Errorf("the password of %s is %s, which is not safe enough; %s", user, kind, fix)
	}
	cost, err := bcrypt.Cost([]byte(text))
	switch {
	case err != nil || len(text) != hashLength:
		return "", nil, fmt.Errorf("the bcrypt hash of %s is not complete; %s", user, fix)
	case cost > MaxCost:
		return "", nil, fmt.Errorf("the hash of %s has cost %d, so each login would take too long; use at most %d: "+
			"htpasswd -B -C 10 %s %s", user, cost, MaxCost, file, user)
	}
	return user, []byte(text), nil
}

// weakHashKind returns the kind of a hash that is not bcrypt.
func weakHashKind(text string) string {
	for _, k := range []struct{ prefix, kind string }{
		{"$2", ""}, {"$apr1$", "an MD5 hash"}, {"$1$", "an MD5 hash"}, {"{SHA}", "a SHA-1 hash"},
		{"$5$", "a SHA-256 hash"}, {"$6$", "a SHA-512 hash"},
	} {
		if strings.HasPrefix(text, k.prefix) {
			return k.kind
		}
	}
	return "not a bcrypt hash"
}

// Checksum is equal for files with the same lines. It reveals no password, since the hashes have random salts.
func Checksum(data []byte) string {
	lines := slices.Sorted(strings.FieldsSeq(string(data)))
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(strings.Join(lines, "\n"))))
}
