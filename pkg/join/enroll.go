package join

import (
	"context"
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

const (
	// retryInterval is how long Enroll waits before it asks all agents again.
	retryInterval = 3 * time.Second
	// dialTimeout limits a connection that only serves to find this machine's own address.
	dialTimeout = 5 * time.Second
)

// Enrollment contains the parameters with which a new site or user joins a fabric.
type Enrollment struct {
	// Site describes the site as far as it is known before it joins. Enroll fills in the rest from the
	// response. If Host is empty, Enroll uses the address from which this machine reaches the agents.
	Site Site
	// Token is the join token. Authorities are the checksums of the keys of the trusted authorities. Addresses
	// are the addresses of the agents to ask. 'fanoutctl token create' prints all three.
	Token       Token
	Authorities [][]byte
	Addresses   []string

	// Dial connects to an agent. If it is nil, the connection is direct.
	Dial Dialer
	// Lookup returns the value of an environment variable. It is used to parse an existing configuration, and
	// to detect a proxy. If it is nil, no variable is set.
	Lookup func(string) (string, bool)
	// Waiting is called with the reason each time that no agent could answer, before Enroll tries again. It
	// may be nil.
	Waiting func(error)
	// Found is called with a sentence for each fact about this machine that changes the usual configuration,
	// such as a port that is taken. It may be nil.
	Found func(string)

	// Again lets a site join although it has a configuration already. The file is replaced, and the site keeps
	// its key.
	Again bool
	// NewMember is set by Enroll, for the caller to read. It is true if the response confirms that the group
	// does not rely on an existing raft log of this site.
	NewMember bool
}

// ParseFlags sets Token and Authorities from the line that 'fanoutctl token create' printed.
func (e *Enrollment) ParseFlags(token string, authorities []string) (err error) {
	if e.Token, err = ParseToken(token); err != nil {
		return err
	}

	for _, text := range authorities {
		sum, err := ParseChecksum(text)
		if err != nil {
			return err
		}
		e.Authorities = append(e.Authorities, sum)
	}
	return nil
}

// Enroll obtains a certificate for a new site, writes the site's configuration, and returns the path of that
// file. The private key never leaves the machine. While no agent answers, Enroll tries again until ctx ends.
//
// After an interruption, call Enroll again to continue. If the site has its configuration already, Enroll does
// nothing, unless Again is set.
func (e *Enrollment) Enroll(ctx context.Context) (file string, err error) {
	site := &e.Site
	if site.Dir, err = filepath.Abs(site.Dir); err != nil {
		return "", err
	}
	file = filepath.Join(site.Dir, ConfigFile)
	if !e.Again {
		done, err := e.hasJoined(file)
		if done || err != nil {
			return file, err
		}
	}

	if err := site.normalizeRegistryHosts(); err != nil {
		return "", err
	}
	if e.Addresses, err = withDefaultPorts(e.Addresses); err != nil {
		return "", err
	}

	key, err := site.prepareDirAndKey()
	if err != nil {
		return "", err
	}

	// The request contains the site's raft address, so the host and the ports must be known first.
	if err := e.findHostAndPorts(ctx); err != nil {
		return "", err
	}
	answer, err := e.askToJoin(ctx, key)
	if err != nil {
		return "", err
	}

	site.Parents, site.fallbackParents = e.chooseParents(ctx, answer.responder, answer.response.GetParents())
	return file, e.writeFiles(file, key, answer.response)
}

// prepareDirAndKey creates the site's directory and its private key, unless they exist, and returns the key. It
// refuses a directory that has the certificate of somebody else.
func (s *Site) prepareDirAndKey() (crypto.Signer, error) {
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return nil, err
	}
	if err := checkDirOwner(s.Dir, identity.ID{Group: s.Group, Site: s.Name}); err != nil {
		return nil, fmt.Errorf("%w; choose another directory with --dir", err)
	}

	key, err := identity.OwnKey(filepath.Join(s.Dir, identity.KeyFile))
	if err != nil {
		return nil, err
	}
	return key, nil
}

// findHostAndPorts sets the site's Host if it is empty, and replaces the ports that are taken.
func (e *Enrollment) findHostAndPorts(ctx context.Context) error {
	if e.Site.Host == "" {
		host, err := retryUntilAnswered(ctx, e, e.ownAddress)
		if err != nil {
			return err
		}
		e.Site.Host = host
	}

	notes, err := e.Site.FindPorts()
	if err != nil {
		return err
	}
	for _, note := range notes {
		if e.Found != nil {
			e.Found(note)
		}
	}
	return nil
}

// joinAnswer is the response to a join request, with the agent that sent it.
type joinAnswer struct {
	response  *joinv1.JoinResponse
	responder contact
}

// askToJoin sends the site's join request until an agent answers, or ctx ends.
func (e *Enrollment) askToJoin(ctx context.Context, key crypto.Signer) (joinAnswer, error) {
	site := &e.Site
	req, err := NewRequest(e.Token, key, site.Group, site.Name, site.RaftAddress())
	if err != nil {
		return joinAnswer{}, err
	}

	return retryUntilAnswered(ctx, e, func(ctx context.Context) (joinAnswer, error) {
		res, responder, err := sendRequest(ctx, e.Dial, e.Addresses, e.Authorities, Related(site.Group), req)
		return joinAnswer{response: res, responder: responder}, err
	})
}

// hasJoined reports whether file already contains the configuration of this site. It returns an error if the
// file is not valid, or belongs to another site.
func (e *Enrollment) hasJoined(file string) (bool, error) {
	data, err := files.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}

	cfg, err := config.Parse(file, data, e.lookupEnv)
	if err != nil {
		return false, fmt.Errorf("%s exists and is not overwritten, but is not valid: %w", file, err)
	}
	if cfg.Site != e.Site.Name || cfg.Group != e.Site.Group {
		return false, fmt.Errorf("%s exists and is not overwritten: it is for site %s of group %s; choose another directory with --dir",
			file, cfg.Site, cfg.Group)
	}
	return true, nil
}

func (e *Enrollment) lookupEnv(name string) (string, bool) {
	if e.Lookup == nil {
		return "", false
	}
	return e.Lookup(name)
}

// ownAddress connects directly to the first reachable agent, and returns the local IP address of that
// connection.
func (e *Enrollment) ownAddress(ctx context.Context) (string, error) {
	var errs []error
	for _, addr := range e.Addresses {
		dialer := &net.Dialer{Timeout: dialTimeout}
		conn, err := dialer.DialContext(ctx, "tcp", addr)
		if err != nil {
			errs = append(errs, errors.New(wording.Of(fmt.Errorf("%s: %w", addr, err))))
			continue
		}
		defer conn.Close()
		host, _, err := net.SplitHostPort(conn.LocalAddr().String())
		return host, err
	}

	// No direct connection works. If there is a proxy, it hides the address of this machine, so the person
	// must provide the address.
	reason := errors.Join(errs...)
	for _, name := range []string{"HTTPS_PROXY", "https_proxy"} {
		if proxy, _ := e.lookupEnv(name); proxy != "" {
			return "", fmt.Errorf("finding out the address of this machine; behind a proxy, set it with --host: %w", reason)
		}
	}
	return "", fmt.Errorf("%w: %w", ErrNoAnswer, reason)
}

// withDefaultPorts validates the addresses of agents, and adds FabricPort to those that have no port.
func withDefaultPorts(addrs []string) ([]string, error) {
	out := make([]string, 0, len(addrs))
	for _, addr := range addrs {
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			host = strings.Trim(addr, "[]")
			port = FabricPort
		}

		number, err := strconv.ParseUint(port, 10, 16)
		isPortValid := err == nil && number != 0
		isHostValid := host != "" && !strings.ContainsAny(host, "/[] ")
		if !isPortValid || !isHostValid {
			return nil, fmt.Errorf("%q is not the address of an agent; write HOST:PORT, such as hq-a.example.com:%s",
				addr, FabricPort)
		}
		out = append(out, net.JoinHostPort(host, port))
	}
	return out, nil
}

// retryUntilAnswered calls ask repeatedly for as long as it fails with ErrNoAnswer. If ctx ends, it returns
// the result of the last call.
func retryUntilAnswered[T any](ctx context.Context, e *Enrollment, ask func(context.Context) (T, error)) (T, error) {
	for {
		res, err := ask(ctx)
		if !errors.Is(err, ErrNoAnswer) {
			return res, err
		}

		if e.Waiting != nil {
			e.Waiting(err)
		}
		if wait.For(ctx, retryInterval) != nil {
			return res, err
		}
	}
}

// writeFiles verifies the response to a join request, completes e.Site from it, and writes the site's
// certificate, keys and configuration. The configuration comes last, since its existence means that the site
// has joined.
func (e *Enrollment) writeFiles(file string, key crypto.Signer, res *joinv1.JoinResponse) error {
	site := &e.Site
	cert, err := e.verifyCertificate(res, identity.ID{Group: site.Group, Site: site.Name}, key)
	if err != nil {
		return err
	}
	for _, host := range site.RegistryHosts {
		if cert.chain[0].VerifyHostname(host) != nil {
			return fmt.Errorf("headquarters did not give %s to this site; create its token with --registry-host %[1]s, "+
				"after all agents of headquarters are upgraded", host)
		}
	}

	site.TrustDomain = cert.trustDomain
	site.completeFrom(res)
	e.NewMember = res.GetNewMember()

	certs := slices.Concat(cert.chain, cert.received)
	if err := site.writeTrustRoot(certs, res); err != nil {
		return err
	}
	if err := site.writeSigningKey(key, res); err != nil {
		return err
	}
	if err := site.writePushPasswords(key, res); err != nil {
		return fmt.Errorf("the passwords for pushes: %w", err)
	}
	if err := cert.write(site.Dir); err != nil {
		return err
	}

	// The common keys are the keys of the configuration that all members of headquarters share. Their files
	// take only names that are still free, so write them after the site's own files.
	if err := site.receiveCommonKeys(key, certs, res); err != nil {
		return fmt.Errorf("the configuration that the members of headquarters have in common: %w", err)
	}

	text, err := site.Config()
	if err != nil {
		return err
	}
	if e.Again {
		return atomicfile.Replace(file, text, 0o600)
	}
	return atomicfile.Create(file, text, 0o600)
}

// completeFrom copies the facts about the site's group from the response to its join request.
func (s *Site) completeFrom(res *joinv1.JoinResponse) {
	s.Members = res.GetMembers()
	s.Settings = res.GetSettings()
	s.Checks = res.GetRolloutChecks()

	// A standby of headquarters has no registry until it takes over.
	s.standby = res.GetStandby()
	if s.standby && s.Registry.Type == "" {
		s.Registry.Type = "none"
	}

	if isHeadquarters := s.Group == grouppath.Headquarters(s.Group); isHeadquarters {
		s.Authority = filepath.Join(s.Dir, AuthorityDir) // the agent copies the CA from another member
		s.Lifetime = res.GetCertificateLifetime().AsDuration()
	}
}

// writeTrustRoot writes the public root key for signed records, if the response has one. certs are the site's
// certificate followed by the authorities.
func (s *Site) writeTrustRoot(certs []*x509.Certificate, res *joinv1.JoinResponse) error {
	rootKey := res.GetTrustRoot()
	if len(rootKey) == 0 {
		return nil
	}

	// The authority signs the root key, since an agent that forwards the response could otherwise replace it.
	if err := identity.VerifySigned(certs, rootKey, res.GetTrustSignature()); err != nil {
		return fmt.Errorf("the root key for signed records: %w", err)
	}
	s.Trust = TrustRootFile
	return atomicfile.Replace(filepath.Join(s.Dir, TrustRootFile), rootKey, 0o600)
}

// writeSigningKey writes the key with which headquarters signs records, if the response has one. Like all
// secrets in the response, it is "sealed", which means encrypted for siteKey.
func (s *Site) writeSigningKey(siteKey crypto.Signer, res *joinv1.JoinResponse) error {
	sealed := res.GetTrustKey()
	if len(sealed) == 0 {
		return nil
	}

	signingKey, err := unseal(siteKey, sealed)
	if err != nil {
		return fmt.Errorf("the signing key of headquarters: %w", err)
	}
	s.TrustKey = filepath.Join(s.Dir, SigningKeyFile)
	return atomicfile.Replace(s.TrustKey, signingKey, 0o600)
}

// writePushPasswords writes the htpasswd file that a new member of headquarters has received. The member's
// embedded registry then accepts pushes from the same users as the other members' registries.
//
// Only a standby or a site with RegistryHosts needs the file, and only if its own settings do not configure
// who may push. An existing file stays unchanged.
func (s *Site) writePushPasswords(key crypto.Signer, res *joinv1.JoinResponse) error {
	sealed := res.GetHtpasswd()
	isHeadquarters := s.Group == grouppath.Headquarters(s.Group)
	if len(sealed) == 0 || !isHeadquarters {
		return nil
	}
	needsPasswords := len(s.RegistryHosts) > 0 || s.standby
	if !needsPasswords || s.Registry.Auth.Enabled() {
		return nil
	}

	users, err := unseal(key, sealed)
	if err != nil {
		return err
	}
	file := filepath.Join(s.Dir, htpasswd.FileName)

	// A standby only stores the file, since it has no registry until it takes over.
	if !s.standby {
		s.Registry.Auth.Htpasswd = file
	}

	err = atomicfile.Create(file, users, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}

	// Keep the time of the original, so that the copy does not count as a newer version.
	if changedAt := res.GetHtpasswdChangedAt(); changedAt != nil {
		keepAccessTime := time.Time{}
		return os.Chtimes(file, keepAccessTime, changedAt.AsTime())
	}
	return nil
}
