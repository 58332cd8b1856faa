package join

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/identity"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"
)

// These constants limit a chain of certificates from a peer: the number of certificates, and the bytes in each
// one.
const (
	maxChainLength     = 32
	maxCertificateSize = 16 << 10
)

// These prefixes begin the signed messages, so that a signature can't be used for another purpose.
const (
	joinPurpose  = "fanout join\n"
	renewPurpose = "fanout renew\n"
)

// ErrRequest means that a request for a certificate is malformed, or is not signed with the token or the
// certificate that it contains.
var ErrRequest = errors.New("not a valid request for a certificate")

// NewRequest returns the join request of a new site, signed with its token. key is the site's private key, for
// which the certificate is requested.
func NewRequest(t Token, key crypto.Signer, group, site, raftAddress string) (*joinv1.JoinRequest, error) {
	return newRequest(t, key, &joinv1.Application{
		Group:       group,
		Site:        site,
		RaftAddress: raftAddress,
		Level:       feature.Latest,
	})
}

// newRequest adds a certificate signing request for key to an application, which says who asks to join. It
// returns the application signed with the token. The request contains only the token's public key.
func newRequest(t Token, key crypto.Signer, app *joinv1.Application) (_ *joinv1.JoinRequest, err error) {
	app.Request, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, err
	}
	encoded, err := proto.Marshal(app)
	if err != nil {
		return nil, err
	}

	return &joinv1.JoinRequest{
		Application: encoded,
		Token:       t.Key(),
		Time:        timestamppb.Now(),
		Signature:   ed25519.Sign(t.privateKey(), append([]byte(joinPurpose), encoded...)),
	}, nil
}

// Application is the content of a join request that CheckRequest has verified: who asks to join, and for which
// key.
type Application struct {
	*joinv1.Application
	// ID is the identity for which a certificate is requested.
	ID identity.ID
	// Key is the public key for the certificate.
	Key crypto.PublicKey
	// KeySum is the SHA-256 checksum of Key (SubjectPublicKeyInfo).
	KeySum []byte
}

// CheckRequest verifies the form and the signatures of a join request, and returns its content. The caller
// must still check that the request's token is in the list of valid tokens.
func CheckRequest(req *joinv1.JoinRequest) (*Application, error) {
	tokenKey := req.GetToken()
	message := append([]byte(joinPurpose), req.GetApplication()...)
	if len(tokenKey) != ed25519.PublicKeySize || !ed25519.Verify(tokenKey, message, req.GetSignature()) {
		return nil, fmt.Errorf("%w: it is not signed with its token", ErrRequest)
	}

	app := &Application{Application: &joinv1.Application{}}
	if err := proto.Unmarshal(req.GetApplication(), app.Application); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}
	app.ID = identity.ID{Group: app.GetGroup(), Site: app.GetSite(), User: app.GetUser()}
	if err := app.ID.Validate(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}

	csr, err := x509.ParseCertificateRequest(app.GetRequest())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}
	if err := csr.CheckSignature(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}

	sum := sha256.Sum256(csr.RawSubjectPublicKeyInfo)
	app.Key = csr.PublicKey
	app.KeySum = sum[:]
	return app, nil
}

// NewRenewal returns the request to renew a site's certificate. It is signed with the key of that certificate.
func NewRenewal(cert tls.Certificate) (*joinv1.RenewRequest, error) {
	key, ok := cert.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, errors.New("the key of the certificate can't sign")
	}

	message := append([]byte(renewPurpose), cert.Certificate[0]...)
	signature, err := signMessage(key, message)
	if err != nil {
		return nil, err
	}
	return &joinv1.RenewRequest{Chain: cert.Certificate, Signature: signature}, nil
}

// signMessage signs a message. Ed25519 signs the message itself, and the other algorithms sign its hash.
func signMessage(key crypto.Signer, message []byte) ([]byte, error) {
	if _, isEd25519 := key.Public().(ed25519.PublicKey); isEd25519 {
		return key.Sign(rand.Reader, message, crypto.Hash(0))
	}
	sum := sha256.Sum256(message)
	return key.Sign(rand.Reader, sum[:], crypto.SHA256)
}

// signatureAlgorithms has the algorithm with which signMessage signs, for each type of key.
var signatureAlgorithms = map[x509.PublicKeyAlgorithm]x509.SignatureAlgorithm{
	x509.ECDSA:   x509.ECDSAWithSHA256,
	x509.RSA:     x509.SHA256WithRSA,
	x509.Ed25519: x509.PureEd25519,
}

// CheckRenewal verifies that a request for a renewal is signed with the key of its certificate, and returns
// the certificate chain. The certificate may have expired. The caller must still verify the chain with the
// authority.
func CheckRenewal(req *joinv1.RenewRequest) ([]*x509.Certificate, error) {
	chain, err := ParseChain(req.GetChain())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}

	// For an unknown type of key, the algorithm is unknown too, and CheckSignature fails.
	algorithm := signatureAlgorithms[chain[0].PublicKeyAlgorithm]
	message := append([]byte(renewPurpose), chain[0].Raw...)
	if err := chain[0].CheckSignature(algorithm, message, req.GetSignature()); err != nil {
		return nil, fmt.Errorf("%w: it is not signed with the key of its certificate", ErrRequest)
	}
	return chain, nil
}

// ParseChain parses a chain of certificates in DER. It returns an error if the chain is empty or too large.
func ParseChain(chain [][]byte) ([]*x509.Certificate, error) {
	isTooLarge := func(der []byte) bool { return len(der) > maxCertificateSize }
	if len(chain) == 0 || len(chain) > maxChainLength || slices.ContainsFunc(chain, isTooLarge) {
		return nil, fmt.Errorf("a chain of %d certificates, or one that is too large", len(chain))
	}

	var out []*x509.Certificate
	for _, der := range chain {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		out = append(out, c)
	}
	return out, nil
}

// EncodeChain is the reverse of ParseChain.
func EncodeChain(chain []*x509.Certificate) (out [][]byte) {
	for _, c := range chain {
		out = append(out, c.Raw)
	}
	return out
}
