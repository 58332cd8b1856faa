package join

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/hpke"
	"fmt"
)

// sealPurpose is the context string of the encryption. It keeps a secret that was encrypted for a joining site
// from being used for another purpose.
const sealPurpose = "fanout join: signing key"

// Seal encrypts a secret with HPKE (RFC 9180), so that only the site with the given ECDSA key can read it.
// Secrets in the response to a join request need this, since other agents may forward the response.
func Seal(key crypto.PublicKey, secret []byte) ([]byte, error) {
	ecdsaKey, ok := key.(*ecdsa.PublicKey)
	if !ok {
		return nil, fmt.Errorf("encrypting for a site: its key is a %T", key)
	}

	public, err := ecdsaKey.ECDH()
	if err != nil {
		return nil, err
	}
	recipient, err := hpke.NewDHKEMPublicKey(public)
	if err != nil {
		return nil, err
	}

	return hpke.Seal(recipient, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(sealPurpose), secret)
}

// unseal decrypts the result of Seal with the site's private key.
func unseal(key crypto.Signer, sealed []byte) ([]byte, error) {
	ecdsaKey, ok := key.(*ecdsa.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("decrypting: the key of this site is a %T", key)
	}

	private, err := ecdsaKey.ECDH()
	if err != nil {
		return nil, err
	}
	recipient, err := hpke.NewDHKEMPrivateKey(private)
	if err != nil {
		return nil, err
	}

	return hpke.Open(recipient, hpke.HKDFSHA256(), hpke.AES256GCM(), []byte(sealPurpose), sealed)
}
