package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"os"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/app/install/pod"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/identity"
)

// These are the default paths of an agent's socket, in order of preference.
const (
	runSocket  = "/run/fanoutd/fanoutd.sock"
	dataSocket = "/var/lib/fanoutd/fanoutd.sock"
)

// target describes where fanoutctl connects to: the addresses of the agents, and the files with which the user
// authenticates.
type target struct {
	servers client.Addresses
	// members caches the addresses of the other members of the agent's group. It is nil for a socket, and if
	// servers do not come from a context.
	members *userconf.MemberCache

	tls userconf.TLS
	// trustDomainErr is the reason why the trust domain could not be read from the files in tls. It matters only if
	// the connection uses these files.
	trustDomainErr error
}

// resolveTarget determines the agent to connect to, and the TLS files to use. They come from the flags, the
// environment, or a context, which is a named entry in the user's configuration file.
func (a *app) resolveTarget() (target, error) {
	contextName, savedContext, hasContext, err := a.selectedContext()
	if err != nil {
		return target{}, err
	}

	server, isServerFromContext, err := a.chooseServer(savedContext, hasContext)
	if err != nil {
		return target{}, err
	}
	servers, err := client.ParseAddresses(server)
	if err != nil {
		return target{}, &advice.Error{What: err.Error(), Usage: true, Err: err}
	}

	t := target{servers: servers, tls: a.tlsFromFlagsAndEnv()}
	if isServerFromContext && !t.isSocket() {
		t.members = userconf.MembersOf(userconf.Path(a.env), contextName, savedContext)
	}

	// The context supplies the TLS files that neither the flags nor the environment have set. It does so for
	// its own server, and for any server that is not on this machine, because such a server requires TLS.
	usesContextTLS := isServerFromContext || !t.servers.AreLoopback()
	if hasContext && usesContextTLS {
		t.tls = fillTLSFromContext(t.tls, savedContext.TLS)
	}

	if t.tls.TrustDomain == "" {
		t.tls.TrustDomain, t.trustDomainErr = trustDomainOf(t.tls)
	}
	return t, nil
}

// selectedContext returns the context that --context names, which must exist. Without that flag, it returns
// the current context, if there is one.
func (a *app) selectedContext() (name string, saved userconf.Context, exists bool, err error) {
	conf, err := userconf.Load(userconf.Path(a.env))
	if err != nil {
		return "", userconf.Context{}, false, &advice.Error{What: err.Error(), Hint: "Fix the file, or delete it.", Err: err}
	}

	name = cmp.Or(a.flags.context, conf.Current)
	saved, exists = conf.Contexts[name]
	if a.flags.context != "" && !exists {
		return "", userconf.Context{}, false, &advice.Error{
			What:  fmt.Sprintf("context %q does not exist", a.flags.context),
			Hint:  "To list the contexts, run: fanoutctl config contexts",
			Usage: true,
			Err:   userconf.ErrNoContext,
		}
	}
	return name, saved, exists, nil
}

// tlsFromFlagsAndEnv returns the TLS settings that the flags set, or else the environment.
func (a *app) tlsFromFlagsAndEnv() userconf.TLS {
	return userconf.TLS{
		Cert:        cmp.Or(a.flags.tls.Cert, a.env("FANOUT_TLS_CERT")),
		Key:         cmp.Or(a.flags.tls.Key, a.env("FANOUT_TLS_KEY")),
		CA:          cmp.Or(a.flags.tls.CA, a.env("FANOUT_TLS_CA")),
		TrustDomain: cmp.Or(a.flags.tls.TrustDomain, a.env("FANOUT_TRUST_DOMAIN")),
	}
}

// chooseServer returns the addresses of the agents to connect to, and whether they come from savedContext. It
// takes the first of these that is set: --server, the context that --context names, FANOUT_SERVER, the current
// context, and the socket of the local agent.
func (a *app) chooseServer(savedContext userconf.Context, hasContext bool) (server string, isFromContext bool, err error) {
	if a.flags.server != "" {
		return a.flags.server, false, nil
	}

	// An explicit --context takes precedence over FANOUT_SERVER.
	if a.flags.context == "" {
		if fromEnv := a.env("FANOUT_SERVER"); fromEnv != "" {
			return fromEnv, false, nil
		}
	}

	if hasContext && savedContext.Server != "" {
		return savedContext.Server, true, nil
	}

	// A context without a server stands for the agent on this machine, so the address then counts as its own.
	server, err = a.localAgentAddress()
	return server, hasContext, err
}

// localAgentAddress returns the address of the socket of the agent on this machine, or in this pod.
func (a *app) localAgentAddress() (string, error) {
	// ownPod is nil unless fanoutctl runs in a pod of the Helm chart.
	ownPod := pod.Find(a.env)
	if ownPod == nil {
		return "unix:" + defaultSocket(runSocket, dataSocket), nil
	}

	if !ownPod.IsSite() {
		return "", &advice.Error{
			What: "this pod is not a site yet",
			Hint: "To see what it waits for, run kubectl logs " + ownPod.Name,
		}
	}
	// In a pod, use this socket even if it does not exist yet, because the agent may be starting.
	return "unix:" + dataSocket, nil
}

// fillTLSFromContext returns tls with its empty fields taken from saved, the TLS settings of a context.
func fillTLSFromContext(tls, saved userconf.TLS) userconf.TLS {
	tls.Cert = cmp.Or(tls.Cert, saved.Cert)
	tls.Key = cmp.Or(tls.Key, saved.Key)
	tls.CA = cmp.Or(tls.CA, saved.CA)

	// The context's trust domain applies only if its certificate or its CA is used. Other files may belong to
	// another fabric.
	hasSameCert := tls.Cert != "" && tls.Cert == saved.Cert
	hasSameCA := tls.CA == saved.CA
	if hasSameCert || hasSameCA {
		tls.TrustDomain = cmp.Or(tls.TrustDomain, saved.TrustDomain)
	}
	return tls
}

// isSocket reports whether the connection uses a Unix socket, and not the network.
func (t target) isSocket() bool { return t.servers[0].Socket != "" }

// trustDomainOf reads the trust domain from the user's certificate, or from the certificate of the CA if the
// user has none. The trust domain is the name of the fabric in all its certificates, as in
// spiffe://example.com/. The result is empty if t names neither file.
func trustDomainOf(t userconf.TLS) (string, error) {
	file := cmp.Or(t.Cert, t.CA)
	if file == "" {
		return "", nil
	}

	certs, err := serving.ReadCertificates(file)
	if err != nil {
		return "", &advice.Error{
			What: "can't read the certificate: " + err.Error(),
			Err:  err,
			Hint: "--tls-cert and --tls-ca, or FANOUT_TLS_CERT and FANOUT_TLS_CA, must be the names of files.",
		}
	}

	for _, c := range certs {
		if len(c.URIs) == 1 && c.URIs[0].Scheme == "spiffe" {
			return c.URIs[0].Host, nil
		}
	}
	return "", wrongUsage(file+" has no certificate that names a trust domain", "Check the file, or set --trust-domain.")
}

// defaultSocket returns the first socket that may exist. A socket that this user has no permission to see
// counts as existing. If all are missing, it returns the first.
func defaultSocket(sockets ...string) string {
	for _, s := range sockets {
		if _, err := os.Stat(s); !errors.Is(err, fs.ErrNotExist) {
			return s
		}
	}
	return sockets[0]
}

// clientConfig returns the configuration of a client for t, without the user's certificate or login. It also
// sets a.peers, which checks that each address is answered by the same agent as in earlier commands.
func (a *app) clientConfig(t target) client.Config {
	a.peers = newPeers(userconf.KnownIn(userconf.Path(a.env)), t.servers)
	cfg := client.Config{
		Servers: t.servers,
		Proxy:   http.ProxyFromEnvironment,
		Dial:    a.dial,
		Allow:   a.peers.allow,
		Note:    func(text string) { fmt.Fprintln(a.stderr, screen.Clean(text)) },
	}

	if t.members != nil {
		cfg.Known = t.members.Load()
		cfg.Learn = t.members.Store
	}
	return cfg
}

// connect returns a client for the agent that resolveTarget chooses.
func (a *app) connect() (*client.Client, error) {
	t, err := a.resolveTarget()
	if err != nil {
		return nil, err
	}
	return a.connectTo(t)
}

// connectTo returns a client for t. The credentials depend on t:
//
//   - On a socket, or without TLS settings, the client uses none.
//   - With a CA and a trust domain, but no certificate and no key, it uses the login that "fanoutctl login" has saved.
//   - Otherwise it uses the user's certificate.
func (a *app) connectTo(t target) (_ *client.Client, err error) {
	cfg := a.clientConfig(t)
	if t.isSocket() || t.tls == (userconf.TLS{}) {
		return client.New(cfg)
	}

	if t.usesLogin() {
		cfg.Login, err = a.savedLogin(t.tls)
	} else {
		cfg.Identity, err = a.loadUserCertificate(t)
	}
	if err != nil {
		return nil, err
	}
	return client.New(cfg)
}

// loadUserCertificate loads the TLS files of t, and warns if the certificate expires soon.
func (a *app) loadUserCertificate(t target) (*identity.Source, error) {
	if err := t.checkTLSFlags(); err != nil {
		return nil, err
	}

	paths := identity.Files{Cert: t.tls.Cert, Key: t.tls.Key, CA: t.tls.CA, TrustDomain: t.tls.TrustDomain}
	source, err := identity.Load(paths, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, explainExpiry(err)
	}
	a.warnOfExpiry(source, t.tls.Cert)
	return source, nil
}

// checkTLSFlags returns an error if t lacks a TLS file, or if its trust domain could not be read.
func (t target) checkTLSFlags() error {
	// A user who sets only the CA wants a login, and needs no certificate. The real fault is then that the
	// trust domain could not be read from the CA.
	hasOnlyCA := t.tls.Cert == "" && t.tls.Key == "" && t.tls.TrustDomain == ""
	if hasOnlyCA {
		return t.trustDomainErr
	}

	required := []struct{ name, value string }{
		{"--tls-cert", t.tls.Cert},
		{"--tls-key", t.tls.Key},
		{"--tls-ca", t.tls.CA},
	}
	for _, flag := range required {
		if flag.value == "" {
			return &advice.Error{
				What:  flag.name + " is missing",
				Hint:  "TLS requires --tls-cert, --tls-key and --tls-ca, or a context that has them.",
				Usage: true,
			}
		}
	}
	return t.trustDomainErr
}
