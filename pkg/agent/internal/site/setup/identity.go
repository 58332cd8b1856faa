package setup

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"log/slog"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// LoadHTTPCert reads the certificate for http.listen. It returns nil if none is configured.
func LoadHTTPCert(cfg *config.Config) (*tls.Certificate, error) {
	t := cfg.HTTP.TLS
	if t.Cert == "" {
		return nil, nil
	}

	chain, certErr := files.ReadFile(t.Cert)
	key, keyErr := files.ReadFile(t.Key)
	cert, err := tls.X509KeyPair(chain, key)
	err = cmp.Or(certErr, keyErr, err)
	if err != nil {
		return nil, fmt.Errorf("loading http.tls: %w", err)
	}
	return &cert, nil
}

// LoadIdentity reads this site's certificate, and checks that it was issued for the configured site. It
// returns nil if TLS is not configured. If anyTime is true, it accepts a certificate that has expired or is
// not valid yet.
func LoadIdentity(e *env.Env, cfg *config.Config, anyTime bool, logger *slog.Logger) (*identity.Source, error) {
	if !cfg.TLS.Enabled() {
		return nil, nil
	}

	files := identity.Files{
		Cert:        cfg.TLS.Cert,
		Key:         cfg.TLS.Key,
		CA:          cfg.TLS.CA,
		TrustDomain: cfg.TLS.TrustDomain,
		Renews:      cfg.TLS.Renew,
		AnyTime:     anyTime,
		Env:         e,
	}
	source, err := identity.Load(files, logger)
	if err != nil {
		return nil, fmt.Errorf("loading the identity: %w", err)
	}

	if id := source.ID(); id.Group != cfg.Group || id.Site != cfg.Site {
		return nil, fmt.Errorf("the certificate %s is for %s, but this is site %q of group %q; issue one for it",
			cfg.TLS.Cert, id, cfg.Site, cfg.Group)
	}
	return source, nil
}
