package config

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"github.com/dustin/go-humanize"

	"github.com/fanout-io/fanout/internal/names/cause"
)

// Warning describes a setting that is valid but probably wrong.
type Warning struct {
	Problem, Fix string
	// Cause is set if 'fanoutctl status' also lists this warning among its problems. It is the fixed word for
	// that problem, from package cause.
	Cause string
}

func (w Warning) String() string { return w.Problem + "; " + w.Fix }

// Doubts returns the results of Warnings as strings.
func (c *Config) Doubts() []string {
	var out []string
	for _, w := range c.Warnings() {
		out = append(out, w.String())
	}
	return out
}

// Warnings returns a warning for each setting that is valid but probably wrong.
func (c *Config) Warnings() []Warning {
	var out []Warning
	out = append(out, c.ownAddressWarnings("fabric.parents", c.Fabric.Parents)...)
	out = append(out, c.ownAddressWarnings("fabric.fallbackParents", c.Fabric.FallbackParents)...)
	out = append(out, c.sharedAddressWarnings()...)
	out = append(out, c.invisibleCharacterWarnings()...)

	if c.Limits.Spool < minRecommendedSpool {
		out = append(out, Warning{
			Problem: fmt.Sprintf("limits.spool is %s, so most layers that must fit into it are transferred in small parts, "+
				"which is slower",
				humanize.IBytes(uint64(c.Limits.Spool))),
			Fix: "set it to at least " + humanize.IBytes(uint64(minRecommendedSpool)) +
				", or better, to more than the largest layer",
		})
	}
	if c.OpenRegistry() {
		out = append(out, Warning{
			Problem: fmt.Sprintf("registry.listen is %s, where everybody can push and delete images", c.Registry.Listen),
			Fix:     "set registry.auth.htpasswd to a file of users, or registry.auth.anonymousPull to allow only pulls",
			Cause:   cause.RegistryOpen,
		})
	}

	out = append(out, c.unencryptedSecretWarnings()...)
	out = append(out, c.oidcWarnings()...)
	for _, a := range c.wildcardAdvertises() {
		out = append(out, Warning{
			Problem: fmt.Sprintf("%s is %s, which other machines can't connect to", a.key, a.addr),
			Fix:     "set it to the HOST:PORT at which they can reach this agent",
		})
	}
	return append(out, c.regexpWarnings()...)
}

// ownAddressWarnings warns if this agent is among parents, which is the value of the given key.
func (c *Config) ownAddressWarnings(key string, parents []string) (out []Warning) {
	for _, addr := range parents {
		if addr == c.Fabric.Listen || addr == c.Fabric.Advertise {
			out = append(out, Warning{
				Problem: fmt.Sprintf("%s contains %s, which is this agent's own address", key, addr),
				Fix:     "list agents of groups above " + c.Group,
			})
		}
	}
	return out
}

// sharedAddressWarnings warns of members that have the same address.
func (c *Config) sharedAddressWarnings() (out []Warning) {
	siteByAddress := map[string]string{}
	for _, site := range slices.Sorted(maps.Keys(c.Raft.Members)) {
		addr := c.Raft.Members[site]
		other, isTaken := siteByAddress[addr]
		if !isTaken {
			siteByAddress[addr] = site
			continue
		}
		out = append(out, Warning{
			Problem: fmt.Sprintf("raft.members has the address %s for both %s and %s, so the group can't start", addr, other, site),
			Fix:     "give each member its own address",
		})
	}
	return out
}

// invisibleCharacterWarnings warns of values that start or end with a space or another invisible character.
func (c *Config) invisibleCharacterWarnings() (out []Warning) {
	texts := []struct{ key, value string }{
		{"dataDir", c.DataDir},
		{"registry.data", c.Registry.Data},
		{"registry.username", c.Registry.Username},
		{"registry.shared", c.Registry.Shared},
	}
	for _, text := range texts {
		if strings.TrimFunc(text.value, isSpaceOrInvisible) != text.value {
			out = append(out, Warning{
				Problem: fmt.Sprintf("%s is %q, which starts or ends with an invisible character", text.key, text.value),
				Fix:     "remove it",
			})
		}
	}
	return out
}

// oidcWarnings warns of settings that make the login with OIDC unsafe.
func (c *Config) oidcWarnings() (out []Warning) {
	if !c.OIDC.Enabled() {
		return nil
	}

	servesPlainHTTP := c.HTTP.TLS.Cert == "" && !isLoopback(c.HTTP.Listen)
	hasTLSProxy := strings.HasPrefix(c.OIDC.RedirectURL, "https:")
	if servesPlainHTTP && !hasTLSProxy {
		out = append(out, Warning{
			Problem: fmt.Sprintf("http.listen is %s without TLS, so others on the way can read logins and use them", c.HTTP.Listen),
			Fix:     "set http.tls, or oidc.redirectURL to the https:// address of a proxy before it",
		})
	}
	if c.OIDC.UsernameClaim == "" {
		out = append(out, Warning{
			Problem: "oidc.usernameClaim is not set, so people who can change their email address or user name at the login server " +
				"may get another person's roles",
			Fix: "set it to email if the login server verifies all addresses, or else to a claim that people can't change, " +
				"such as sub; the access file must have the names from that claim",
		})
	}
	return out
}

// unencryptedSecretWarnings warns of secrets that the agent sends to another machine over plain HTTP.
func (c *Config) unencryptedSecretWarnings() (out []Warning) {
	for _, s := range c.sentSecrets() {
		u, err := url.Parse(s.url)
		if err == nil && u.Scheme == "http" && !hasLoopbackHost(u) {
			out = append(out, Warning{
				Problem: fmt.Sprintf("%s is %s, so the %s is sent unencrypted", s.key, s.url, s.secret),
				Fix:     "use https",
			})
		}
	}
	return out
}

// sentSecret describes a secret that the agent sends to a server.
type sentSecret struct {
	key    string // the configuration key that contains url
	url    string // the address of the server
	secret string // what the warning calls the secret, and not its value
}

// sentSecrets returns the secrets that the agent sends to servers.
func (c *Config) sentSecrets() (list []sentSecret) {
	if c.Registry.Username != "" {
		const secret = "registry's password"
		list = append(list,
			sentSecret{"registry.url", c.Registry.URL, secret},
			sentSecret{"registry.tokenService", c.Registry.TokenService, secret},
		)
	}

	for _, l := range c.Rollouts.Logins {
		if l.TokenFile != "" || l.PasswordFile != "" {
			list = append(list, sentSecret{"rollouts.logins", l.URL, "login"})
		}
	}
	return list
}

func isSpaceOrInvisible(r rune) bool { return unicode.IsSpace(r) || !unicode.IsGraphic(r) }

// NotInForce returns the keys that are set but have no effect in this version.
func (c *Config) NotInForce() []string {
	var keys []string
	if c.Fabric.Siblings {
		keys = append(keys, "fabric.siblings")
	}
	return keys
}
