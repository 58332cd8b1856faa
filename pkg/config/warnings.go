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
	// warn takes the fix first, since the arguments belong to the format of the problem.
	warn := func(fix, problem string, args ...any) {
		out = append(out, Warning{Problem: fmt.Sprintf(problem, args...), Fix: fix})
	}

	warnOfOwnAddress := func(key string, addrs []string) {
		for _, addr := range addrs {
			if addr == c.Fabric.Listen || addr == c.Fabric.Advertise {
				warn("list agents of groups above "+c.Group, "%s contains %s, which is this agent's own address", key, addr)
			}
		}
	}
	warnOfOwnAddress("fabric.parents", c.Fabric.Parents)
	warnOfOwnAddress("fabric.fallbackParents", c.Fabric.FallbackParents)

	siteByAddress := map[string]string{}
	for _, site := range slices.Sorted(maps.Keys(c.Raft.Members)) {
		addr := c.Raft.Members[site]
		if other, twice := siteByAddress[addr]; twice {
			warn("give each member its own address",
				"raft.members has the address %s for both %s and %s, so the group can't start", addr, other, site)
			continue
		}
		siteByAddress[addr] = site
	}

	texts := []struct{ key, value string }{
		{"dataDir", c.DataDir},
		{"registry.data", c.Registry.Data},
		{"registry.username", c.Registry.Username},
		{"registry.shared", c.Registry.Shared},
	}
	for _, text := range texts {
		if strings.TrimFunc(text.value, isSpaceOrInvisible) != text.value {
			warn("remove it", "%s is %q, which starts or ends with an invisible character", text.key, text.value)
		}
	}

	if c.Limits.Spool < minRecommendedSpool {
		warn("set it to at least "+humanize.IBytes(uint64(minRecommendedSpool))+", or better, to more than the largest layer",
			"limits.spool is %s, so most layers are transferred in small parts, which is slower",
			humanize.IBytes(uint64(c.Limits.Spool)))
	}

	if c.OpenRegistry() {
		warn("set registry.auth.htpasswd to a file of users, or registry.auth.anonymousPull to allow only pulls",
			"registry.listen is %s, where everybody can push and delete images", c.Registry.Listen)
		out[len(out)-1].Cause = cause.RegistryOpen
	}
	for _, s := range c.sentSecrets() {
		u, err := url.Parse(s.url)
		if err == nil && u.Scheme == "http" && !hasLoopbackHost(u) {
			warn("use https", "%s is %s, so the %s is sent unencrypted", s.key, s.url, s.secret)
		}
	}

	servesPlainHTTP := c.HTTP.TLS.Cert == "" && !isLoopback(c.HTTP.Listen)
	hasTLSProxy := strings.HasPrefix(c.OIDC.RedirectURL, "https:")
	if c.OIDC.Enabled() && servesPlainHTTP && !hasTLSProxy {
		warn("set http.tls, or oidc.redirectURL to the https:// address of a proxy before it",
			"http.listen is %s without TLS, so others on the way can read logins and use them", c.HTTP.Listen)
	}
	if c.OIDC.Enabled() && c.OIDC.UsernameClaim == "" {
		warn("set it to email if the login server verifies all addresses, or else to a claim that people can't change, "+
			"such as sub; the access file must have the names from that claim",
			"oidc.usernameClaim is not set, so people who can change their email address or user name at the login server "+
				"may get another person's roles")
	}

	for _, a := range c.wildcardAdvertises() {
		warn("set it to the HOST:PORT at which they can reach this agent",
			"%s is %s, which other machines can't connect to", a.key, a.addr)
	}
	return append(out, c.regexpWarnings()...)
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
