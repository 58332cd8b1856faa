package config

import (
	"net"
	"net/url"
	"strings"
)

// CallbackPath is where the web page takes the answers of the issuer.
const CallbackPath = "/login/callback"

func (c *Config) validateOIDC(v *validator) {
	o := c.OIDC
	if !o.Enabled() {
		return
	}
	switch u, err := url.Parse(o.Issuer); {
	case o.Issuer == "":
		v.fail("oidc.issuer", "is missing; write the address of the login server, such as https://login.example.com")
	case err != nil || !isSecureURL(u):
		v.fail("oidc.issuer", "%q is not a valid issuer; write its https:// address without a query, such as https://login.example.com", o.Issuer)
	}
	if o.ClientID == "" {
		v.fail("oidc.clientID", "is missing; write the ID that the login server has for fanout")
	}
	if u, err := url.Parse(o.RedirectURL); o.RedirectURL != "" && (err != nil || !isSecureURL(u) || !strings.HasSuffix(u.Path, CallbackPath)) {
		v.fail("oidc.redirectURL", "%q is not valid; write the https:// address of the page, and %s after it", o.RedirectURL, CallbackPath)
	}
}

// isSecureURL reports whether an address is complete, and nobody on the way can read what is sent there.
func isSecureURL(u *url.URL) bool {
	if u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return false
	}
	return u.Scheme == "https" || u.Scheme == "http" && isLoopback(net.JoinHostPort(u.Hostname(), "80"))
}
