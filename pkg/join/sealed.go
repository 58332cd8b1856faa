package join

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/hpke"
	"fmt"
)

// sealPurpose keeps what is encrypted for a joining site from being used for anything else.
const sealPurpose = "fanout join: signing key"

// Seal encrypts a secret for the key of a site, since other agents may forward the answer.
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

// unseal is the reverse of Seal.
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
