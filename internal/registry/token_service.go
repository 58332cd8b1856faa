package registry

import (
	"context"
	"fmt"
	"net/netip"
	"net/url"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// A registry that uses tokens answers an anonymous request with a challenge (a WWW-Authenticate header). Its parameter
// "realm" is the URL of the token service, to which the client must send its password to get a token. The registry
// chooses that URL, so the client checks it before it sends the password.

// TokenServiceError means that a registry names a token service at a private address other than its own. The
// client sends its credentials there only if Config.TokenService names that address.
type TokenServiceError struct {
	// Service is the value for Config.TokenService.
	Service string
}

// Error explains what to configure.
func (e *TokenServiceError) Error() string {
	return fmt.Sprintf("the registry's tokens come from another private address, which gets the password "+
		"only if registry.tokenService names it: %s", e.Service)
}

// Unwrap returns ErrInvalid, since the registry's response can't be used.
func (e *TokenServiceError) Unwrap() error { return ErrInvalid }

// parseTokenService parses and checks Config.TokenService. registry is the registry's own address. It returns
// nil if address is empty.
func parseTokenService(address string, registry *url.URL) (*url.URL, error) {
	if address == "" {
		return nil, nil
	}
	u, err := parseURL(address)
	if err != nil {
		return nil, fmt.Errorf("token service: %w", err)
	}

	if u.Scheme == "http" && registry.Scheme == "https" {
		return nil, fmt.Errorf("token service %q: the registry has TLS, so a password does not go without "+
			"it; want https://HOST[:PORT]: %w", address, ErrInvalid)
	}
	if addr, err := netip.ParseAddr(u.Hostname()); err == nil && isForbiddenAddr(addr) {
		return nil, fmt.Errorf("token service %q: no token service can have this address: %w", address,
			ErrInvalid)
	}
	return u, nil
}

// isForbiddenAddr reports whether an address can't belong to a registry's servers, so that the client must not
// contact it. The metadata services of cloud providers, which return secrets, have such addresses.
func isForbiddenAddr(addr netip.Addr) bool {
	addr = addr.Unmap()
	return addr.IsLinkLocalUnicast() || addr.IsUnspecified() || addr.IsMulticast()
}

// checkRealm returns a *TokenServiceError if the token service at realm must not get the credentials. That is
// the case if it has a private or loopback address that is neither the registry's own nor Config.TokenService.
func (a *authenticator) checkRealm(realm *url.URL) error {
	addr, err := netip.ParseAddr(realm.Hostname())
	if err != nil {
		return nil // The host is a name, not an IP address.
	}

	isPrivate := addr.Unmap().IsPrivate() || addr.Unmap().IsLoopback()
	if !isPrivate {
		return nil // go-containerregistry checks for other suspicious addresses.
	}
	isRegistryItself := realm.Host == a.registry.RegistryStr()
	if isRegistryItself || a.isConfiguredTokenService(realm) {
		return nil
	}
	return &TokenServiceError{Service: a.creds.secrets.clean(realm.Scheme + "://" + realm.Host)}
}

// hasUntrustedRealm reports whether a challenge names a token service that must not get the credentials.
func (a *authenticator) hasUntrustedRealm(challenge *transport.Challenge) bool {
	realm, err := url.Parse(challenge.Parameters["realm"])
	return err == nil && a.checkRealm(realm) != nil
}

// isConfiguredTokenService reports whether realm is the token service that Config.TokenService names.
func (a *authenticator) isConfiguredTokenService(realm *url.URL) bool {
	return a.tokenService != nil && sameOrigin(realm, a.tokenService)
}

// fetchToken requests a token from the token service that the challenge names. scopes are the rights that the
// token should grant, such as "repository:app/web:pull".
func (a *authenticator) fetchToken(ctx context.Context, scopes []string,
	challenge *transport.Challenge) (*transport.Token, error) {
	reg, err := a.registryForExchange(challenge)
	if err != nil {
		return nil, err
	}
	token, err := transport.Exchange(ctx, reg, a.creds, a.outbound, scopes, challenge)
	if err != nil {
		return nil, err
	}

	a.creds.secrets.addToken(token)
	if token.Token == "" {
		token.Token = token.AccessToken // This is the name that OAuth 2.0 uses for the token.
	}
	return token, nil
}

// registryForExchange checks the challenge's token service, and returns the registry to pass to transport.Exchange.
//
// transport.Exchange sends credentials to a private address only if that is the address of the registry that it is
// given. So for the token service of Config.TokenService, the result is that service, and not the real registry.
func (a *authenticator) registryForExchange(challenge *transport.Challenge) (name.Registry, error) {
	realm, err := url.Parse(challenge.Parameters["realm"])
	if err != nil {
		return a.registry, nil // transport.Exchange will report the invalid URL.
	}
	if err := a.checkRealm(realm); err != nil {
		return name.Registry{}, err
	}
	if !a.isConfiguredTokenService(realm) {
		return a.registry, nil
	}

	service, err := name.NewRegistry(realm.Host, name.Insecure)
	if err != nil {
		return name.Registry{}, fmt.Errorf("token service %s: %w: %w", a.tokenService, err, ErrInvalid)
	}
	return service, nil
}

// sameOrigin reports whether two addresses have the same scheme, host and port.
func sameOrigin(a, b *url.URL) bool {
	return a.Scheme == b.Scheme && a.Hostname() == b.Hostname() && effectivePort(a) == effectivePort(b)
}

// effectivePort returns the port of u, or the default port of its scheme if u states none.
func effectivePort(u *url.URL) string {
	if port := u.Port(); port != "" {
		return port
	}
	defaultPorts := map[string]string{"http": "80", "https": "443"}
	return defaultPorts[u.Scheme]
}
