package setup

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// RegistryAccess describes how clients connect to the embedded registry, and how they are authenticated.
type RegistryAccess struct {
	// TLS is nil if the registry serves plain HTTP. That is allowed only on a loopback address, or for a
	// registry without users.
	TLS *tls.Config
	// Cert returns the certificate of registry.tls. It is nil if none is configured.
	Cert func() *tls.Certificate
	// Auth is nil if everybody may push.
	Auth *registry.EmbeddedAuth
}

// LoadRegistryAccess reads the certificate and the users of the embedded registry. For any other registry, it
// returns the zero value.
//
// id is the site's own certificate, and is nil without TLS. If it is set, users can also authenticate with a
// client certificate. accessTable is then called for each such request, and returns the table with the users'
// roles.
func LoadRegistryAccess(
	cfg *config.Config, id *identity.Source,
	accessTable func(cs tls.ConnectionState, push bool) (*catalogv1.Access, error), log *slog.Logger,
) (result RegistryAccess, err error) {
	settings := cfg.Registry
	if settings.Type != "embedded" {
		return result, nil
	}

	if settings.TLS.Cert != "" {
		pair, err := files.NewReloaded(log, parseCertAndKey, settings.TLS.Cert, settings.TLS.Key)
		if err != nil {
			return result, fmt.Errorf("loading registry.tls: %w", err)
		}
		result.Cert = pair.Get
		result.TLS = serverTLS(pair.Get)
	}

	if !settings.Auth.Enabled() {
		return result, nil
	}
	result.Auth = &registry.EmbeddedAuth{Htpasswd: settings.Auth.Htpasswd, AnonymousPull: settings.Auth.AnonymousPull}
	if id != nil {
		// Without registry.tls, the registry uses the certificate that the fabric has issued.
		if result.TLS == nil {
			result.TLS = serverTLS(func() *tls.Certificate {
				cert, _ := id.RegistryCertificate()
				return cert
			})
		}

		// A client certificate is optional, and the handshake does not verify it. certificateUser does.
		result.TLS.ClientAuth = tls.RequestClientCert
		result.Auth.Certificate = func(cs tls.ConnectionState, repository string, push bool) error {
			user, err := certificateUser(id, cfg.Group, cs)
			if err != nil {
				return err
			}
			roles, err := accessTable(cs, push)
			if err != nil {
				return err
			}
			return access.Check(roles, user, registryAction(cfg.Group, repository, push))
		}
		result.Auth.CertificateName = certificateName
	}
	return result, CheckUsers(settings.Auth.Htpasswd)
}

// HasPasswordsForTree reports whether a site accepts pushes with a password that then travel to other sites. Only
// such passwords can be limited by roles. A push below headquarters stays at its site, and must be possible while
// headquarters is down and can't give anybody a role.
func HasPasswordsForTree(cfg *config.Config) bool {
	return cfg.Headquarters() && cfg.Registry.Type == "embedded" && cfg.Registry.Auth.Htpasswd != ""
}

// CheckPasswordPush returns an error unless the roles in table let a user of the htpasswd file push to a repository
// of group. That user has the roles of a certificate with the same name.
func CheckPasswordPush(table *catalogv1.Access, group, user, repository string) error {
	if !table.GetLimitPasswords() {
		return nil
	}
	return access.Check(table, PasswordUser(user), registryAction(group, repository, true /* push */))
}

// PasswordUser returns the person whom a name in the htpasswd file stands for. That is never access.Local.
func PasswordUser(name string) access.Person {
	return access.Person{Name: access.NameOf("" /* group */, name)}
}

// parseCertAndKey parses the contents of two files: a certificate and its key.
func parseCertAndKey(contents [][]byte) (*tls.Certificate, error) {
	cert, err := tls.X509KeyPair(contents[0], contents[1])
	return &cert, err
}

// serverTLS returns the TLS settings of a server that calls currentCert for each handshake.
func serverTLS(currentCert func() *tls.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return currentCert(), nil },
	}
}

// registryAction returns the action that a user's roles must allow for a push or a pull.
func registryAction(group, repository string, push bool) access.Action {
	if push {
		return access.Action{Verb: access.Publish, Group: group, Repositories: []string{repository}}
	}
	return access.Action{Verb: access.View, Group: group}
}

// openSinceKey is the store's key for the result of RegistryOpenSince.
const openSinceKey = "registry-open"

// RegistryOpenSince returns since when everybody can push to the embedded registry. That is the first start of
// the agent at which a push needed no login. It returns the zero time if a push needs a login.
//
// It also writes to the store: it saves the time when it first finds the registry open, and removes the time
// when it finds that a login is needed again.
func RegistryOpenSince(cfg *config.Config, s naming.Store) (since time.Time, err error) {
	if err := s.ReadValue(openSinceKey, &since); err != nil {
		return since, err
	}

	wasOpen := !since.IsZero()
	if cfg.OpenRegistry() == wasOpen {
		return since, nil
	}
	if wasOpen {
		return time.Time{}, s.PutValue(openSinceKey, nil) // nil removes the key
	}
	since = time.Now()
	return since, s.WriteValue(openSinceKey, since)
}

// CheckUsers returns an error if the file of registry.auth.htpasswd can't be read or parsed. It returns nil if
// file is "".
func CheckUsers(file string) error {
	if file == "" {
		return nil
	}

	if _, err := ReadUsers(file); err != nil {
		return fmt.Errorf("registry.auth.htpasswd: %w", err)
	}
	return nil
}

// ReadUsers returns the sorted names in an htpasswd file.
func ReadUsers(file string) ([]string, error) {
	content, err := files.ReadFile(file)
	if err != nil {
		return nil, err
	}

	users, err := htpasswd.Parse(file, content)
	if err != nil {
		return nil, err
	}
	return users.Names(), nil
}

// certificateUser returns the owner of a client certificate. The owner must be a user of the whole tree, of
// this group, or of a group above it. The certificates of sites are refused: agents exchange images with each
// other directly, so that each gets only what its group subscribes to.
func certificateUser(id *identity.Source, group string, cs tls.ConnectionState) (p access.Person, err error) {
	peer, err := id.Verify(cs)
	switch {
	case err != nil:
		return p, fmt.Errorf("the client certificate is not accepted: %w", err)
	case !peer.IsUser():
		return p, errors.New("the client certificate is of a site; use one of a user")
	case peer.Group != "" && !grouppath.Within(group, peer.Group):
		return p, fmt.Errorf("%s may use registries of %s only", peer.User, peer.Group)
	}
	return access.Person{Name: access.NameOf(peer.Group, peer.User)}, nil
}

// certificateName returns the name in a client certificate that certificateUser has accepted.
func certificateName(cs tls.ConnectionState) string {
	peer, err := identity.ConnID(cs)
	if err != nil {
		return ""
	}
	return access.NameOf(peer.Group, peer.User)
}

// warnRegistryCert returns a warning if the embedded registry's certificate names no host, since docker
// refuses such a certificate.
func warnRegistryCert(cfg *config.Config) []config.Warning {
	file := serving.CertFile(cfg)
	certs, _ := serving.ReadCertificates(file)
	if len(certs) == 0 || len(hosts.Of(certs[0])) > 0 {
		return nil
	}
	return []config.Warning{{
		Problem: fmt.Sprintf("registry.listen serves HTTPS with %s, which names no host, so docker refuses it", file),
		Fix:     "give the site a host name (docs/install/embedded.md), issue the certificate again with --dns HOST, or set registry.tls",
	}}
}
