package main

import (
	"bytes"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ProtonMail/go-crypto/openpgp"
	"github.com/ProtonMail/go-crypto/openpgp/armor"
	"github.com/ProtonMail/go-crypto/openpgp/packet"

	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/upgrade/layout"
)

const passphrase = "a passphrase"

// testKeys are new keys, and the environment that names their files.
type testKeys struct {
	env     map[string]string
	signing *openpgp.Entity
	upgrade ed25519.PublicKey
}

func newTestKeys(t *testing.T) testKeys {
	t.Helper()
	signing, signingErr := openpgp.NewEntity("releases", "", "", &packet.Config{Algorithm: packet.PubKeyAlgoEdDSA})
	public, private, upgradeErr := ed25519.GenerateKey(nil)
	der, derErr := x509.MarshalPKCS8PrivateKey(private)
	var armored bytes.Buffer
	writer, armorErr := armor.Encode(&armored, openpgp.PrivateKeyType, nil)
	if err := errors.Join(signingErr, upgradeErr, derErr, armorErr); err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	env := map[string]string{
		"SIGNING_KEY":        filepath.Join(dir, "signing.asc"),
		"SIGNING_PASSPHRASE": passphrase,
		"UPGRADE_KEY":        filepath.Join(dir, "upgrade.key"),
	}
	err := errors.Join(
		signing.EncryptPrivateKeys([]byte(passphrase), nil),
		signing.SerializePrivateWithoutSigning(writer, nil),
		writer.Close(),
		os.WriteFile(env["SIGNING_KEY"], armored.Bytes(), 0o600),
		os.WriteFile(env["UPGRADE_KEY"], pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600),
	)
	if err != nil {
		t.Fatal(err)
	}
	return testKeys{env: env, signing: signing, upgrade: public}
}

func (k testKeys) read() (keys, error) {
	return readKeys(func(name string) string { return k.env[name] })
}

func TestSign(t *testing.T) {
	made := newTestKeys(t)
	keys, err := made.read()
	if err != nil {
		t.Fatal(err)
	}
	r := packUpgrade(t, "1.4.0", keys)

	build, err := layout.Read(r.upgradeDir())
	if err != nil {
		t.Fatal(err)
	}
	if err := build.Verify(upgrade.Keys{made.upgrade}); err != nil {
		t.Error(err)
	}

	checksums, checksumsErr := os.ReadFile(filepath.Join(r.dir, "checksums.txt"))
	signature, signatureErr := os.ReadFile(filepath.Join(r.dir, "checksums.txt.asc"))
	_, verifyErr := openpgp.CheckArmoredDetachedSignature(openpgp.EntityList{made.signing},
		bytes.NewReader(checksums), bytes.NewReader(signature), nil)
	if err := errors.Join(checksumsErr, signatureErr, verifyErr); err != nil {
		t.Error(err)
	}
}

func TestReadKeys_Refusals(t *testing.T) {
	made := newTestKeys(t)
	for _, test := range []struct{ variable, value, want string }{
		{"SIGNING_PASSPHRASE", "", "set SIGNING_PASSPHRASE"},
		{"SIGNING_PASSPHRASE", "another one", "set SIGNING_PASSPHRASE"},
		{"SIGNING_KEY", made.env["UPGRADE_KEY"], "one private OpenPGP key"},
		{"SIGNING_KEY", "missing.asc", "SIGNING_KEY missing.asc"},
		{"UPGRADE_KEY", made.env["SIGNING_KEY"], "no private key in PEM"},
	} {
		right := made.env[test.variable]
		made.env[test.variable] = test.value
		if _, err := made.read(); !strings.Contains(fmt.Sprint(err), test.want) {
			t.Errorf("%s=%s: got %v, want %s", test.variable, test.value, err, test.want)
		}
		made.env[test.variable] = right
	}
}
