package upgrade

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/secure-systems-lab/go-securesystemslib/dsse"

	"github.com/fanout-io/fanout/internal/files/textfile"
)

// Signatures are Ed25519 in DSSE envelopes. The type of an envelope is signed, too, so a signature of one kind of
// document never counts for the other kind.
const (
	// statementType is the type of an envelope that has a Statement in JSON.
	statementType = "application/vnd.fanout.upgrade.statement.v1+json"
	// endorsementType is the type of an envelope that has a public key in DER. With it, one key endorses
	// another.
	endorsementType = "application/vnd.fanout.upgrade.key.v1+der"
)

// ErrUnsigned means that a build has no signature.
var ErrUnsigned = errors.New("it is not signed")

// Signed is a statement about a build, with all that a machine needs to verify it.
type Signed struct {
	Envelope dsse.Envelope `json:"envelope"`
	// Endorsements lead from the keys that machines have to the keys of the signatures.
	Endorsements []dsse.Envelope `json:"endorsements,omitempty"`
}

// Sign adds the signature of a key, unless the build has it already.
func (s *Signed) Sign(key ed25519.PrivateKey) error {
	return sign(&s.Envelope, key)
}

// With returns newer, together with the signatures and endorsements of s. It leaves those out if they are about another
// statement, or if there would be too many. It verifies nothing.
func (s *Signed) With(newer Signed) Signed {
	both := newer
	both.Envelope.Signatures = slices.Concat(s.Envelope.Signatures, newer.Envelope.Signatures)
	both.Endorsements = slices.Concat(s.Endorsements, newer.Endorsements)
	if s.Envelope.Payload != newer.Envelope.Payload || both.checkSize() != nil {
		return newer
	}
	return both
}

// Endorse returns a document in which a key endorses a new one. A machine that has the first key accepts the
// signatures of the new key on each build that carries this document.
func Endorse(key ed25519.PrivateKey, newKey ed25519.PublicKey) ([]byte, error) {
	envelope := newEnvelope(endorsementType, derOf(newKey))
	if err := sign(&envelope, key); err != nil {
		return nil, err
	}
	return json.MarshalIndent(envelope, "", "  ")
}

// AddEndorsement adds a result of Endorse, unless the build has it already. It returns the endorsed key.
func (s *Signed) AddEndorsement(document []byte) (ed25519.PublicKey, error) {
	// PowerShell saves the output of a command as UTF-16.
	var envelope dsse.Envelope
	err := json.Unmarshal(textfile.DecodeByMark(document), &envelope)
	if err != nil || len(envelope.Signatures) > maxKeys {
		return nil, errNoEndorsement
	}
	key, err := endorsedKey(envelope)
	if err != nil {
		return nil, err
	}

	isSame := func(other dsse.Envelope) bool {
		return other.Payload == envelope.Payload && slices.Equal(other.Signatures, envelope.Signatures)
	}
	if slices.ContainsFunc(s.Endorsements, isSame) {
		return key, nil
	}
	if len(s.Endorsements) == maxKeys {
		return nil, fmt.Errorf("a build can have at most %d endorsements", maxKeys)
	}
	s.Endorsements = append(s.Endorsements, envelope)
	return key, nil
}

var errNoEndorsement = errors.New("it is not an endorsement: create one with 'fanoutctl upgrade endorse'")

func endorsedKey(envelope dsse.Envelope) (ed25519.PublicKey, error) {
	der, err := envelope.DecodeB64Payload()
	if err != nil || envelope.PayloadType != endorsementType || len(envelope.Signatures) == 0 {
		return nil, errNoEndorsement
	}
	return parsePublicKey(der)
}

// Verify returns an error unless one of the keys has signed the statement, or has endorsed a key that has.
func (s *Signed) Verify(installed Keys) error {
	if len(s.Envelope.Signatures) == 0 {
		return ErrUnsigned
	}

	trusted := s.withEndorsed(installed)
	if s.Envelope.PayloadType == statementType && isSignedBy(s.Envelope, trusted) {
		return nil
	}

	// The IDs in the signatures prove nothing, but they tell a changed build from another key.
	signers := signerIDs(s.Envelope)
	for _, id := range trusted.IDs() {
		if slices.Contains(signers, id.String()) {
			return fmt.Errorf("it was changed after key %s had signed it", id)
		}
	}
	return fmt.Errorf("it is signed by key %.80s, which is not in %s", strings.Join(signers, ", "), KeysFile)
}

// withEndorsed returns the installed keys, and all keys to which endorsements lead from them.
func (s *Signed) withEndorsed(installed Keys) Keys {
	trusted := slices.Clone(installed)
	remaining := slices.Clone(s.Endorsements)
	for {
		i := slices.IndexFunc(remaining, func(e dsse.Envelope) bool { return isSignedBy(e, trusted) })
		if i < 0 {
			return trusted
		}
		if key, err := endorsedKey(remaining[i]); err == nil {
			trusted = append(trusted, key)
		}
		remaining = slices.Delete(remaining, i, i+1)
	}
}

// Names reports whether the build names one of the keys as a signer of its statement or of an endorsement. It
// verifies nothing, and only predicts whether a machine with these keys can accept the build.
func (s *Signed) Names(ids []KeyID) bool {
	signers := signerIDs(s.Envelope)
	for _, endorsement := range s.Endorsements {
		signers = append(signers, signerIDs(endorsement)...)
	}
	return slices.ContainsFunc(ids, func(id KeyID) bool { return slices.Contains(signers, id.String()) })
}

// checkSize bounds the work that a build from outside can cause.
func (s *Signed) checkSize() error {
	hasTooMany := func(e dsse.Envelope) bool { return len(e.Signatures) > maxKeys }
	if len(s.Endorsements) > maxKeys || hasTooMany(s.Envelope) || slices.ContainsFunc(s.Endorsements, hasTooMany) {
		return fmt.Errorf("it has more than %d signatures or endorsements", maxKeys)
	}
	return nil
}

func newEnvelope(payloadType string, payload []byte) dsse.Envelope {
	return dsse.Envelope{
		PayloadType: payloadType,
		Payload:     base64.StdEncoding.EncodeToString(payload),
		Signatures:  []dsse.Signature{},
	}
}

func sign(envelope *dsse.Envelope, key ed25519.PrivateKey) error {
	payload, err := envelope.DecodeB64Payload()
	if err != nil {
		return err
	}

	signature := dsse.Signature{
		KeyID: IDOf(key.Public().(ed25519.PublicKey)).String(),
		Sig:   base64.StdEncoding.EncodeToString(ed25519.Sign(key, dsse.PAE(envelope.PayloadType, payload))),
	}
	if slices.Contains(envelope.Signatures, signature) {
		return nil
	}
	if len(envelope.Signatures) == maxKeys {
		return fmt.Errorf("a build can have at most %d signatures", maxKeys)
	}
	envelope.Signatures = append(envelope.Signatures, signature)
	return nil
}

// isSignedBy reports whether one of the keys has made one of the signatures of an envelope.
func isSignedBy(envelope dsse.Envelope, keys Keys) bool {
	payload, err := envelope.DecodeB64Payload()
	if err != nil {
		return false
	}

	message := dsse.PAE(envelope.PayloadType, payload)
	for _, signature := range envelope.Signatures {
		raw, err := base64.StdEncoding.DecodeString(signature.Sig)
		verifies := func(key ed25519.PublicKey) bool { return ed25519.Verify(key, message, raw) }
		if err == nil && slices.ContainsFunc(keys, verifies) {
			return true
		}
	}
	return false
}

func signerIDs(envelope dsse.Envelope) (ids []string) {
	for _, signature := range envelope.Signatures {
		ids = append(ids, signature.KeyID)
	}
	return ids
}
