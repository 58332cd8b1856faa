package join

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/pkg/identity"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"
)

// EnrollUser obtains a certificate for a user, and returns the address of the agent that answered. It ignores
// e.Site. It writes the same files to dir as identity.Issue, and replaces the user's earlier files. After an
// interruption, call it again.
func (e *Enrollment) EnrollUser(ctx context.Context, user, dir string) (address string, err error) {
	id := identity.ID{User: user}
	if err := id.Validate(); err != nil {
		return "", err
	}
	if e.Addresses, err = withDefaultPorts(e.Addresses); err != nil {
		return "", err
	}

	// Each token gets a new key, since the earlier key may have been stolen. The new key has a temporary name until
	// its certificate is written.
	newKeyName := identity.KeyFile + "." + TokenID(e.Token.Key())
	exists := func(name string) bool {
		_, err := os.Lstat(filepath.Join(dir, name))
		return err == nil
	}

	// Refuse to overwrite files that may belong to somebody else. A key or a ca.crt counts as this user's only
	// if dir also has the user's certificate, or the key of an interrupted attempt.
	err = checkDirOwner(dir, id)
	if !exists(identity.CertFile) && !exists(newKeyName) {
		if exists(identity.KeyFile) || exists(identity.CACertFile) {
			err = fmt.Errorf("%s has another %s or %s, which is not overwritten", dir, identity.KeyFile, identity.CACertFile)
		}
	}
	if err != nil {
		return "", fmt.Errorf("%w; choose another directory with --out", err)
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	newKeyPath := filepath.Join(dir, newKeyName)
	key, err := identity.OwnKey(newKeyPath)
	if err != nil {
		return "", err
	}

	req, err := newRequest(e.Token, key, &joinv1.Application{User: user})
	if err != nil {
		return "", err
	}
	// Every site is related to its own group, so this accepts all sites and no user.
	anySite := func(agent identity.ID) error { return Related(agent.Group)(agent) }
	res, responder, err := sendRequest(ctx, e.Dial, e.Addresses, e.Authorities, anySite, req)
	if err != nil && !errors.Is(err, ErrNoAnswer) {
		// The request was refused, so remove the key. After ErrNoAnswer the key stays for the next attempt,
		// because headquarters may already have bound the token to that key.
		err = errors.Join(err, os.Remove(newKeyPath))
	}
	if err != nil {
		return "", err
	}

	cert, err := e.verifyCertificate(res, id, key)
	if err != nil {
		return "", err
	}
	if err := cert.write(dir); err != nil {
		return "", err
	}
	return responder.addr, os.Rename(newKeyPath, filepath.Join(dir, identity.KeyFile))
}
