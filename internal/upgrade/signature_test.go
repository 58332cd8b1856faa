package upgrade

import (
	"encoding/json"
	"errors"
	"slices"
	"testing"

	"github.com/secure-systems-lab/go-securesystemslib/dsse"
)

// endorsementOf returns the document in which one key endorses another.
func endorsementOf(t testing.TB, from, to int) []byte {
	t.Helper()
	document, err := Endorse(signingKey(from), publicKeys(to)[0])
	requireRefusal(t, err, "")
	return document
}

func addEndorsement(t testing.TB, b *Build, from, to int) {
	t.Helper()
	_, err := b.AddEndorsement(endorsementOf(t, from, to))
	requireRefusal(t, err, "")
}

func TestVerify(t *testing.T) {
	if err := buildSignedBy(t).Verify(publicKeys(1)); !errors.Is(err, ErrUnsigned) {
		t.Errorf("an unsigned build: %v", err)
	}

	b := buildSignedBy(t, 1, 2)
	requireRefusal(t, b.Verify(publicKeys(1)), "")
	requireRefusal(t, b.Verify(publicKeys(3, 2)), "")
	requireRefusal(t, b.Verify(publicKeys(3)), publicKeys(2).IDs()[0].String()+", which is not in "+KeysFile)
	requireRefusal(t, b.Verify(nil), "which is not in")
}

func TestVerify_ChangedStatement(t *testing.T) {
	signed := buildSignedBy(t, 1)
	changed, err := NewBuild(Statement{Version: "9.9.9", Programs: signed.Programs})
	requireRefusal(t, err, "")
	changed.Envelope.Signatures = signed.Envelope.Signatures

	requireRefusal(t, changed.Verify(publicKeys(1)), "it was changed after key")
}

func TestSign_Limits(t *testing.T) {
	if b := buildSignedBy(t, 1, 1); len(b.Envelope.Signatures) != 1 {
		t.Errorf("one key has made %d signatures", len(b.Envelope.Signatures))
	}

	b := buildSignedBy(t)
	for number := range maxKeys {
		requireRefusal(t, b.Sign(signingKey(number)), "")
	}
	requireRefusal(t, b.Sign(signingKey(0)), "")
	requireRefusal(t, b.Sign(signingKey(maxKeys)), "at most 16 signatures")
}

func TestVerify_Endorsements(t *testing.T) {
	// Key 1 is installed, and key 3 has signed. Each pair is a key and the one that it endorses.
	tests := []struct {
		name         string
		endorsements [][2]int
		isValid      bool
	}{
		{"direct", [][2]int{{1, 3}}, true},
		{"chain", [][2]int{{1, 2}, {2, 3}}, true},
		{"chain in reverse order", [][2]int{{2, 3}, {1, 2}}, true},
		{"chain with a circle", [][2]int{{1, 2}, {2, 1}, {2, 3}}, true},
		{"gap", [][2]int{{1, 2}, {4, 3}}, false},
		{"wrong direction", [][2]int{{3, 1}}, false},
		{"own key", [][2]int{{3, 3}}, false},
		{"circle of strangers", [][2]int{{2, 3}, {3, 2}}, false},
	}
	for _, test := range tests {
		b := buildSignedBy(t, 3)
		for _, pair := range test.endorsements {
			addEndorsement(t, b, pair[0], pair[1])
		}
		if err := throughManifest(t, b).Verify(publicKeys(1)); (err == nil) != test.isValid {
			t.Errorf("%s: got %v", test.name, err)
		}
	}
}

func TestVerify_ChangedEndorsement(t *testing.T) {
	b := buildSignedBy(t, 3)
	addEndorsement(t, b, 1, 2)
	b.Endorsements[0].Payload = newEnvelope(endorsementType, derOf(publicKeys(3)[0])).Payload
	requireRefusal(t, b.Verify(publicKeys(1)), "which is not in")

	// The damaged endorsement has the same signature as the intact one, which must still be added.
	requireRefusal(t, b.Sign(signingKey(2)), "")
	addEndorsement(t, b, 1, 2)
	requireRefusal(t, b.Verify(publicKeys(1)), "")
}

func TestVerify_KindsDoNotMix(t *testing.T) {
	// An endorsement does not pass as a statement, with either type.
	b := buildSignedBy(t)
	b.Envelope.PayloadType = endorsementType
	requireRefusal(t, b.Sign(signingKey(1)), "")
	requireRefusal(t, b.Verify(publicKeys(1)), "changed")
	b.Envelope.PayloadType = statementType
	requireRefusal(t, b.Verify(publicKeys(1)), "changed")

	// A statement does not pass as an endorsement, with either type.
	envelope := newEnvelope(statementType, derOf(publicKeys(2)[0]))
	requireRefusal(t, sign(&envelope, signingKey(1)), "")
	b = buildSignedBy(t, 2)
	for _, payloadType := range []string{statementType, endorsementType} {
		envelope.PayloadType = payloadType
		b.Endorsements = []dsse.Envelope{envelope}
		requireRefusal(t, b.Verify(publicKeys(1)), "which is not in")
	}
}

func TestAddEndorsement_SavedOnWindows(t *testing.T) {
	b := buildSignedBy(t, 2)
	for _, document := range savedOnWindows(endorsementOf(t, 1, 2)) {
		key, err := b.AddEndorsement(document)
		requireRefusal(t, err, "")
		if !key.Equal(publicKeys(2)[0]) || len(b.Endorsements) != 1 {
			t.Errorf("got key %s, and %d endorsements", IDOf(key), len(b.Endorsements))
		}
	}
	requireRefusal(t, b.Verify(publicKeys(1)), "")
}

func TestAddEndorsement_Refuses(t *testing.T) {
	b := buildSignedBy(t, 1)
	unsigned := newEnvelope(endorsementType, derOf(publicKeys(1)[0]))
	// With this one, no machine could parse the build.
	oversized := unsigned
	oversized.Signatures = slices.Repeat(b.Envelope.Signatures, maxKeys+1)

	for _, value := range []any{"text", b.Envelope, unsigned, oversized} {
		document, err := json.Marshal(value)
		requireRefusal(t, err, "")
		_, err = b.AddEndorsement(document)
		requireRefusal(t, err, "not an endorsement")
	}

	for number := range maxKeys {
		addEndorsement(t, b, number, 1)
	}
	_, err := b.AddEndorsement(endorsementOf(t, maxKeys, 1))
	requireRefusal(t, err, "at most 16 endorsements")
}

func TestNames(t *testing.T) {
	b := buildSignedBy(t, 2)
	addEndorsement(t, b, 1, 2)
	for number, want := range map[int]bool{1: true, 2: true, 3: false} {
		if got := b.Names(publicKeys(number).IDs()); got != want {
			t.Errorf("key %d is named: %t", number, got)
		}
	}
}
