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

// MaxCost is the highest bcrypt cost that a hash may have. Verifying a password at this cost takes about a
// second.
const MaxCost = 14

// Every bcrypt hash has this prefix and this length.
const (
	bcryptPrefix = "$2"
	hashLength   = 60
)

// FileName is the name of the htpasswd file in a directory that "fanoutctl init" or "fanoutctl join" has
// written.
const FileName = "htpasswd"

// Users is a set of users with the bcrypt hashes of their passwords. It is safe for concurrent use.
type Users struct {
	// hashes contains the hashes of each user's passwords. A user who comes from a file has exactly one hash.
	hashes map[string][][]byte
	// decoy is the hash of an arbitrary user. The password of an unknown user is compared with it, so that the
	// response time does not reveal which users exist.
	decoy []byte

	verifier // the cache and the limits that Verify uses
}

// New returns a set of users that does not come from a file. hashes maps each user to the hashes of one or
// more passwords. New ignores the hashes that CheckHash rejects.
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

// Names returns the sorted names of all users.
func (u *Users) Names() []string { return slices.Sorted(maps.Keys(u.hashes)) }

// CheckHash returns an error unless hash is a complete bcrypt hash with a cost of at most MaxCost.
func CheckHash(hash []byte) error {
	cost, err := bcrypt.Cost(hash)
	if err != nil || len(hash) != hashLength || cost > MaxCost {
		return fmt.Errorf("is not a bcrypt hash with a cost of at most %d", MaxCost)
	}
	return nil
}

// Parse parses the content of an htpasswd file. name is the file's name, for use in errors. If lines are
// invalid, the error joins one error for each of them. A file without users is valid, so that the last
// password can be removed.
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

		lineNumber := i + 1
		user, hash, err := parseLine(name, line)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s:%d: %w", name, lineNumber, err))
			continue
		}
		if first, isDuplicate := lineOfUser[user]; isDuplicate {
			err := fmt.Errorf("%s is also in line %d; remove one of the two", user, first)
			errs = append(errs, fmt.Errorf("%s:%d: %w", name, lineNumber, err))
			continue
		}

		lineOfUser[user] = lineNumber
		users.hashes[user] = [][]byte{hash}
		users.decoy = hash
	}

	return users, errors.Join(errs...)
}

// parseLine parses a line of the form NAME:HASH. file is the file's name, for the commands that the errors
// suggest.
func parseLine(file, line string) (user string, hash []byte, err error) {
	user, text, ok := strings.Cut(line, ":")
	if !ok || user == "" {
		return "", nil, fmt.Errorf("is not NAME:HASH; write the line with: htpasswd -B %s NAME", file)
	}

	fix := fmt.Sprintf("write it again with: htpasswd -B %s %s", file, user)
	if !strings.HasPrefix(text, bcryptPrefix) {
		return "", nil, fmt.Errorf("the password of %s is %s, which is not safe enough; %s", user, weakHashKind(text), fix)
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

// weakHashKind describes a password field that is not a bcrypt hash, for an error message.
func weakHashKind(text string) string {
	kinds := []struct{ prefix, kind string }{
		{"$apr1$", "an MD5 hash"},
		{"$1$", "an MD5 hash"},
		{"{SHA}", "a SHA-1 hash"},
		{"$5$", "a SHA-256 hash"},
		{"$6$", "a SHA-512 hash"},
	}

	for _, k := range kinds {
		if strings.HasPrefix(text, k.prefix) {
			return k.kind
		}
	}
	return "not a bcrypt hash"
}

// Checksum returns a short checksum of an htpasswd file. Files with the same lines, in any order, have the
// same checksum. It reveals no password, since the hashes have random salts.
func Checksum(data []byte) string {
	lines := slices.Sorted(strings.FieldsSeq(string(data)))
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(strings.Join(lines, "\n"))))
}
