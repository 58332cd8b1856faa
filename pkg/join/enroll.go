package join

import (
	"context"
	"crypto"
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

// retryInterval is how long Enroll waits before it asks all agents again.
const retryInterval = 3 * time.Second

// Enrollment is how a new site joins.
type Enrollment struct {
	// Site describes the site as far as it is known: the rest follows from the answer. An empty Host means the
	// address from which this machine reaches the agents.
	Site Site
	// Token and Authorities (checksums of keys) are from 'fanoutctl token create', with the Addresses to ask.
	Token       Token
	Authorities [][]byte
	Addresses   []string
	// Dial connects to agents; nil means directly.
	Dial Dialer
	// Lookup returns the value of an environment variable, for a configuration that exists; nil: there are none.
	Lookup func(string) (string, bool)
	// Waiting is called with the reason when no agent could answer and Enroll tries again; it may be nil.
	Waiting func(error)
	// Found is called with each thing on this machine that changes the usual configuration, such as a port that is
	// taken; it may be nil.
	Found func(string)
	// Again lets a site join although it has a configuration. The file is replaced, and the site keeps its key.
	Again bool
	// NewMember is set by Enroll if the group is known not to count on a raft log of this site.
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

// Enroll gets a certificate for a new site and writes its configuration, whose path it returns. The private key
// never leaves the machine. After an interruption it continues where it was. Unless Again is set, it
// overwrites no file, and does nothing if the site has its configuration already.
func (e *Enrollment) Enroll(ctx context.Context) (file string, err error) {
	site := &e.Site
	if site.Dir, err = filepath.Abs(site.Dir); err != nil {
		return "", err
	}
	file = filepath.Join(site.Dir, ConfigFile)
	if !e.Again {
		if done, err := e.hasJoined(file); done || err != nil {
			return file, err
		}
	}
	if err := site.normalizeRegistryHosts(); err != nil {
		return "", err
	}
	if e.Addresses, err = withDefaultPorts(e.Addresses); err != nil {
		return "", err
	}
	if err := os.MkdirAll(site.Dir, 0o700); err != nil {
		return "", err
	}
	if err := checkDirOwner(site.Dir, identity.ID{Group: site.Group, Site: site.Name}); err != nil {
		return "", fmt.Errorf("%w; choose another directory with --dir", err)
	}
	key, err := identity.OwnKey(filepath.Join(site.Dir, identity.KeyFile))
	if err != nil {
		return "", err
	}
	if site.Host == "" {
		if site.Host, err = retryUntilAnswered(ctx, e, e.ownAddress); err != nil {
			return "", err
		}
	}
	notes, err := site.FindPorts()
	if err != nil {
		return "", err
	}
	for _, note := range notes {
		if e.Found != nil {
			e.Found(note)
		}
	}
	req, err := NewRequest(e.Token, key, site.Group, site.Name, site.RaftAddress())
	if err != nil {
		return "", err
	}
	var responder contact
	res, err := retryUntilAnswered(ctx, e, func(ctx context.Context) (res *joinv1.JoinResponse, err error) {
		res, responder, err = sendRequest(ctx, e.Dial, e.Addresses, e.Authorities, Related(site.Group), req)
		return res, err
	})
	if err != nil {
		return "", err
	}
	site.Parents, site.fallbackParents = e.chooseParents(ctx, responder, res.GetParents())
	return file, e.writeFiles(file, key, res)
}

// hasJoined reports whether the site has its configuration.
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

// ownAddress returns the address from which this machine reaches the first agent that answers.
func (e *Enrollment) ownAddress(ctx context.Context) (string, error) {
	var errs []error
	for _, addr := range e.Addresses {
		conn, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "tcp", addr)
		if err != nil {
			errs = append(errs, errors.New(wording.Of(fmt.Errorf("%s: %w", addr, err))))
			continue
		}
		defer conn.Close()
		host, _, err := net.SplitHostPort(conn.LocalAddr().String())
		return host, err
	}
	reason := errors.Join(errs...)
	for _, name := range []string{"HTTPS_PROXY", "https_proxy"} {
		if proxy, _ := e.lookupEnv(name); proxy != "" { // it hides from where this machine connects
			return "", fmt.Errorf("finding out the address of this machine; behind a proxy, set it with --host: %w", reason)
		}
	}
	return "", fmt.Errorf("%w: %w", ErrNoAnswer, reason)
}

// withDefaultPorts adds the usual port to addresses that have none.
func withDefaultPorts(addrs []string) ([]string, error) {
	out := make([]string, 0, len(addrs))
	for _, addr := range addrs {
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			host = strings.Trim(addr, "[]")
			port = FabricPort
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || host == "" || strings.ContainsAny(host, "/[] ") {
			return nil, fmt.Errorf("%q is not the address of an agent; write HOST:PORT, such as hq-a.example.com:%s", addr, FabricPort)
		}
		out = append(out, net.JoinHostPort(host, port))
	}
	return out, nil
}

// retryUntilAnswered asks until an agent gives an answer.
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

// writeFiles checks an answer, and writes the certificate and the configuration, which comes last.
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
	site.Members = res.GetMembers()
	site.Settings = res.GetSettings()
	site.standby = res.GetStandby()
	if site.standby && site.Registry.Type == "" {
		site.Registry.Type = "none"
	}
	site.Checks = res.GetRolloutChecks()
	e.NewMember = res.GetNewMember()
	if site.Group == grouppath.Headquarters(site.Group) {
		site.Authority = filepath.Join(site.Dir, AuthorityDir) // the agent gets it from another member
		site.Lifetime = res.GetCertificateLifetime().AsDuration()
	}
	if rootKey := res.GetTrustRoot(); len(rootKey) > 0 {
		if err := identity.VerifySigned(slices.Concat(cert.chain, cert.received), rootKey, res.GetTrustSignature()); err != nil {
			return fmt.Errorf("the root key for signed records: %w", err)
		}
		site.Trust = TrustRootFile
		if err := atomicfile.Replace(filepath.Join(site.Dir, TrustRootFile), rootKey, 0o600); err != nil {
			return err
		}
	}
	if sealed := res.GetTrustKey(); len(sealed) > 0 {
		signingKey, err := unseal(key, sealed)
		if err != nil {
			return fmt.Errorf("the signing key of headquarters: %w", err)
		}
		site.TrustKey = filepath.Join(site.Dir, SigningKeyFile)
		if err := atomicfile.Replace(site.TrustKey, signingKey, 0o600); err != nil {
			return err
		}
	}
	if err := site.writePushPasswords(key, res); err != nil {
		return fmt.Errorf("the passwords for pushes: %w", err)
	}
	if err := cert.write(site.Dir); err != nil {
		return err
	}
	// Their files come after the site's own, since they take only names that are free.
	if err := site.receiveCommonKeys(key, slices.Concat(cert.chain, cert.received), res); err != nil {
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

// writePushPasswords gives a new member of headquarters the users of the other members' registries, unless its own
// settings say who may push. A file that exists stays as it is.
func (s *Site) writePushPasswords(key crypto.Signer, res *joinv1.JoinResponse) error {
	sealed := res.GetHtpasswd()
	headquarters := s.Group == grouppath.Headquarters(s.Group)
	if len(sealed) == 0 || !headquarters || len(s.RegistryHosts) == 0 && !s.standby || s.Registry.Auth.Enabled() {
		return nil
	}
	users, err := unseal(key, sealed)
	if err != nil {
		return err
	}
	file := filepath.Join(s.Dir, htpasswd.FileName)
	if !s.standby { // which has no registry until it takes over
		s.Registry.Auth.Htpasswd = file
	}
	err = atomicfile.Create(file, users, 0o600)
	switch {
	case errors.Is(err, fs.ErrExist):
		return nil
	case err != nil || res.GetHtpasswdChangedAt() == nil:
		return err
	}
	return os.Chtimes(file, time.Time{}, res.GetHtpasswdChangedAt().AsTime())
}
