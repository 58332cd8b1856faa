package upgrade

import (
	"bytes"
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"reflect"
	"strings"
	"testing"
	"unicode/utf16"
)

// signingKey returns a private key. Equal numbers give equal keys.
func signingKey(number int) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(number)}, ed25519.SeedSize))
}

// publicKeys returns the public halves of some results of signingKey.
func publicKeys(numbers ...int) (keys Keys) {
	for _, number := range numbers {
		keys = append(keys, signingKey(number).Public().(ed25519.PublicKey))
	}
	return keys
}

// requireRefusal checks that an error contains a text. An empty text requires that there is no error.
func requireRefusal(t testing.TB, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
		t.Fatalf("got the error %v, want %q", err, want)
	}
}

// savedOnWindows returns a text as Notepad and as PowerShell's redirection save it.
func savedOnWindows(text []byte) [][]byte {
	crlf := strings.ReplaceAll(string(text), "\n", "\r\n")
	marked := "\ufeff" + crlf

	var wide []byte
	for _, unit := range utf16.Encode([]rune(marked)) {
		wide = binary.LittleEndian.AppendUint16(wide, unit)
	}
	return [][]byte{[]byte(crlf), []byte(marked), wide}
}

func pemOf(blockType string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: blockType, Bytes: der})
}

func privatePEM(t *testing.T, key any) []byte {
	t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(key)
	requireRefusal(t, err, "")
	return pemOf("PRIVATE KEY", der)
}

// keyOfOtherType returns a key that has the size of an Ed25519 key.
func keyOfOtherType(t *testing.T) *ecdh.PrivateKey {
	t.Helper()
	key, err := ecdh.X25519().NewPrivateKey(make([]byte, 32))
	requireRefusal(t, err, "")
	return key
}

func TestParseKeys(t *testing.T) {
	want := publicKeys(1, 2)
	text := append([]byte("# The keys of Alice and Bob.\n"), want.PEM()...)

	for _, data := range append(savedOnWindows(text), text) {
		got, err := ParseKeys(data)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q gives %v, %v", data, got.IDs(), err)
		}
	}
}

// TestParseKeys_OpenSSL uses the output of "openssl pkey -pubout". The ID is the beginning of
// "openssl pkey -pubin -outform DER | sha256sum".
func TestParseKeys_OpenSSL(t *testing.T) {
	const text = `-----BEGIN PUBLIC KEY-----
MCowBQYDK2VwAyEA1wqJtNB8bxBBWTJ6Ant299SY1R4haDTvCmCLc8mxcPE=
-----END PUBLIC KEY-----
`
	keys, err := ParseKeys([]byte(text))
	requireRefusal(t, err, "")
	if id := IDOf(keys[0]).String(); id != "8ca9d10a" || string(keys.PEM()) != text {
		t.Errorf("the key has the ID %s, and is written as\n%s", id, keys.PEM())
	}
}

func TestParseKeys_Refuses(t *testing.T) {
	valid := publicKeys(1).PEM()
	otherType, err := x509.MarshalPKIXPublicKey(keyOfOtherType(t).PublicKey())
	requireRefusal(t, err, "")

	for text, want := range map[string]string{
		"":                  "no public key",
		"ssh-ed25519 AAAAC": "no public key",
		string(valid) + string(privatePEM(t, signingKey(1))):   "only public keys",
		string(valid) + string(pemOf("PUBLIC KEY", otherType)): "key 2: it is not an Ed25519 key",
		string(pemOf("PUBLIC KEY", []byte("short"))):           "not an Ed25519 key",
		strings.Repeat(string(valid), maxKeys+1):               "at most 16",
	} {
		_, err := ParseKeys([]byte(text))
		requireRefusal(t, err, want)
	}
}

func TestParsePrivateKey(t *testing.T) {
	text := privatePEM(t, signingKey(1))
	for _, data := range append(savedOnWindows(text), text) {
		if key, err := ParsePrivateKey(data); err != nil || !key.Equal(signingKey(1)) {
			t.Errorf("%q: %v", data, err)
		}
	}

	for text, want := range map[string]string{
		"":                          "no private key",
		string(publicKeys(1).PEM()): "no private key",
		string(pemOf("ENCRYPTED PRIVATE KEY", nil)): "it is encrypted",
		string(privatePEM(t, keyOfOtherType(t))):    "not an Ed25519 key",
	} {
		_, err := ParsePrivateKey([]byte(text))
		requireRefusal(t, err, want)
	}
}

func FuzzParseKeys(f *testing.F) {
	f.Add(publicKeys(1, 2).PEM())
	for _, data := range savedOnWindows(publicKeys(1).PEM()) {
		f.Add(data)
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = ParsePrivateKey(data) // It must not panic.
		keys, err := ParseKeys(data)
		if err != nil {
			return
		}
		if again, err := ParseKeys(keys.PEM()); err != nil || !reflect.DeepEqual(again, keys) {
			t.Errorf("%v become %v, %v", keys.IDs(), again.IDs(), err)
		}
	})
}
