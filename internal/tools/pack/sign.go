package main

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/ProtonMail/go-crypto/openpgp"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/upgrade"
)

// keys sign a release. They are two, because rpm knows only OpenPGP, and a site's launcher only Ed25519. Either may be nil.
type keys struct {
	// signing signs the checksums and the RPMs. nfpm reads it again from signingFile.
	signing                 *openpgp.Entity
	signingFile, passphrase string
	// upgrade signs the build for upgrades.
	upgrade ed25519.PrivateKey
}

// readKeys reads the keys that the environment names. It runs first, so that a wrong key does not waste a build.
func readKeys(getenv func(string) string) (k keys, err error) {
	k.signingFile = getenv("SIGNING_KEY")
	k.passphrase = getenv("SIGNING_PASSPHRASE")
	if k.signingFile != "" {
		if k.signing, err = readSigningKey(k.signingFile, k.passphrase); err != nil {
			return keys{}, fmt.Errorf("SIGNING_KEY %s: %w", k.signingFile, err)
		}
	}

	if file := getenv("UPGRADE_KEY"); file != "" {
		data, err := files.ReadFile(file)
		if err == nil {
			k.upgrade, err = upgrade.ParsePrivateKey(data)
		}
		if err != nil {
			return keys{}, fmt.Errorf("UPGRADE_KEY %s: %w", file, err)
		}
	}
	return k, nil
}

func readSigningKey(file, passphrase string) (*openpgp.Entity, error) {
	data, err := files.ReadFile(file)
	if err != nil {
		return nil, err
	}
	entities, err := openpgp.ReadArmoredKeyRing(bytes.NewReader(data))
	if err != nil || len(entities) != 1 || entities[0].PrivateKey == nil {
		return nil, errors.New("it must have one private OpenPGP key: write it with 'gpg --armor --export-secret-keys NAME'")
	}

	key := entities[0]
	if _, canSign := key.SigningKey(time.Now()); !canSign {
		return nil, errors.New("the key has expired, was revoked, or is not for signing: use another one")
	}
	if err := key.DecryptPrivateKeys([]byte(passphrase)); err != nil {
		return nil, errors.New("the key is encrypted: set SIGNING_PASSPHRASE to its passphrase")
	}
	return key, nil
}

// signChecksums writes the signature of the checksums, for "gpg --verify".
func (r release) signChecksums() error {
	if r.keys.signing == nil {
		fmt.Println("Note: the checksums and the RPMs are not signed, because SIGNING_KEY is not set.")
		return nil
	}

	path := filepath.Join(r.dir, checksumsFile)
	checksums, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var signature bytes.Buffer
	if err := openpgp.ArmoredDetachSign(&signature, r.keys.signing, bytes.NewReader(checksums), nil /* config */); err != nil {
		return fmt.Errorf("signing %s: %w", path, err)
	}
	return os.WriteFile(path+".asc", append(signature.Bytes(), '\n'), 0o644)
}
