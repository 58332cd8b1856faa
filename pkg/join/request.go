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

// Bounds of a chain of certificates.
const (
	maxChainLength     = 32
	maxCertificateSize = 16 << 10
)

// What a signature is for, so that it can't be used for anything else.
const (
	joinPurpose  = "fanout join\n"
	renewPurpose = "fanout renew\n"
)

// ErrRequest means that a request for a certificate is malformed, or not signed by whom it names.
var ErrRequest = errors.New("not a valid request for a certificate")

// NewRequest returns the request of a new site, signed with its token. key is the site's own.
func NewRequest(t Token, key crypto.Signer, group, site, raftAddress string) (*joinv1.JoinRequest, error) {
	return newRequest(t, key, &joinv1.Application{
		Group:       group,
		Site:        site,
		RaftAddress: raftAddress,
		Level:       feature.Latest,
	})
}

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

// Application is a checked request of a new site.
type Application struct {
	*joinv1.Application
	ID  identity.ID
	Key crypto.PublicKey
	// KeySum is the SHA-256 checksum of Key (SubjectPublicKeyInfo).
	KeySum []byte
}

// CheckRequest checks all of a new site's request that is known without the list of tokens.
func CheckRequest(req *joinv1.JoinRequest) (*Application, error) {
	if len(req.GetToken()) != ed25519.PublicKeySize ||
		!ed25519.Verify(req.GetToken(), append([]byte(joinPurpose), req.GetApplication()...), req.GetSignature()) {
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
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}
	sum := sha256.Sum256(csr.RawSubjectPublicKeyInfo)
	app.Key = csr.PublicKey
	app.KeySum = sum[:]
	return app, nil
}

// NewRenewal returns the request for a new certificate in place of one that a site has.
func NewRenewal(cert tls.Certificate) (*joinv1.RenewRequest, error) {
	key, ok := cert.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, errors.New("the key of the certificate can't sign")
	}
	sum := sha256.Sum256(append([]byte(renewPurpose), cert.Certificate[0]...))
	opts := crypto.SignerOpts(crypto.SHA256)
	digest := sum[:]
	if _, is := key.Public().(ed25519.PublicKey); is { // it signs the message itself
		opts = crypto.Hash(0)
		digest = append([]byte(renewPurpose), cert.Certificate[0]...)
	}
	signature, err := key.Sign(rand.Reader, digest, opts)
	if err != nil {
		return nil, err
	}
	return &joinv1.RenewRequest{Chain: cert.Certificate, Signature: signature}, nil
}

// CheckRenewal returns the certificates of a request for a new one. They may have ended, and the authority must
// still verify them.
func CheckRenewal(req *joinv1.RenewRequest) ([]*x509.Certificate, error) {
	chain, err := ParseChain(req.GetChain())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRequest, err)
	}
	algorithm := map[x509.PublicKeyAlgorithm]x509.SignatureAlgorithm{
		x509.ECDSA:   x509.ECDSAWithSHA256,
		x509.RSA:     x509.SHA256WithRSA,
		x509.Ed25519: x509.PureEd25519,
	}[chain[0].PublicKeyAlgorithm]
	if err := chain[0].CheckSignature(algorithm, append([]byte(renewPurpose), chain[0].Raw...), req.GetSignature()); err != nil {
		return nil, fmt.Errorf("%w: it is not signed with the key of its certificate", ErrRequest)
	}
	return chain, nil
}

// ParseChain parses a chain of certificates, at least one.
func ParseChain(chain [][]byte) ([]*x509.Certificate, error) {
	if len(chain) == 0 || len(chain) > maxChainLength ||
		slices.ContainsFunc(chain, func(der []byte) bool { return len(der) > maxCertificateSize }) {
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
