package config

import (
	"net/url"
	"strings"
)

// CallbackPath is the path at which the web page receives the OIDC issuer's response to a login.
const CallbackPath = "/login/callback"

// validateOIDC checks the keys below oidc.
func (c *Config) validateOIDC(v *validator) {
	o := c.OIDC
	if !o.Enabled() {
		return
	}

	issuer, err := url.Parse(o.Issuer)
	switch {
	case o.Issuer == "":
		v.fail("oidc.issuer", "is missing; write the address of the login server, such as https://login.example.com")
	case err != nil || !isSecureURL(issuer):
		v.fail("oidc.issuer", "%q is not a valid issuer; write its https:// address without a query, such as https://login.example.com", o.Issuer)
	}

	if o.ClientID == "" {
		v.fail("oidc.clientID", "is missing; write the ID that the login server has for fanout")
	}

	redirect, err := url.Parse(o.RedirectURL)
	isValidRedirect := err == nil && isSecureURL(redirect) && strings.HasSuffix(redirect.Path, CallbackPath)
	if o.RedirectURL != "" && !isValidRedirect {
		v.fail("oidc.redirectURL", "%q is not valid; write the https:// address of the page, and %s after it",
			o.RedirectURL, CallbackPath)
	}
}

// isSecureURL reports whether u uses https, or http to this machine, so that nobody on the network can read
// the requests. The URL must also have a host, and must have no user, query or fragment.
func isSecureURL(u *url.URL) bool {
	hasExtraParts := u.User != nil || u.RawQuery != "" || u.Fragment != ""
	if u.Host == "" || hasExtraParts {
		return false
	}
	if u.Scheme == "http" {
		return hasLoopbackHost(u)
	}
	return u.Scheme == "https"
}
