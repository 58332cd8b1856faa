// Package discover finds out what the configuration of a new site must say about its registry: the user gives an
// address, and the registry tells the rest.
//
// What a user has set is never changed, and a registry that does not answer is no error: its settings stay as they are.
package discover

import (
	"context"
	"crypto/x509"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const (
	// answerTimeout is how long a registry may take to answer.
	answerTimeout = 10 * time.Second
	// dockerCerts has the authorities that Docker trusts, in a directory for each registry.
	dockerCerts = "/etc/docker/certs.d"
)

// Login is what a registry says of the login in its settings.
type Login int

// States of a login.
const (
	LoginUnknown   Login = iota // the registry does not answer
	LoginNotNeeded              // and there is none
	LoginMissing
	LoginRefused
	LoginWorks
)

// Finding is what was found out about a registry.
type Finding struct {
	// Text is a sentence for the user; empty: there was nothing to find out.
	Text string
	// Fix is what to set in the configuration; empty: nothing.
	Fix string
	// Type is what the registry says that it is. It is empty if the registry gave no answer.
	Type string
	// Login says whether the login works.
	Login Login
	// Untrusted: the certificate of the registry needs a caFile.
	Untrusted bool
}

func (f Finding) String() string { return strings.TrimSpace(f.Text + " " + f.Fix) }

// Registry completes the settings of a registry: URL may be a host name, "embedded" or "none". It finds the scheme of
// the address, the type, and the authority that Docker uses for it. It tries the login; password replaces the content of
// PasswordFile unless it is empty. file is the configuration that will have the settings.
func Registry(ctx context.Context, r *config.Registry, password, configFile string) (Finding, error) {
	return finder{dockerCerts, configFile}.registry(ctx, r, password)
}

type finder struct{ dockerCerts, configFile string }

func (f finder) registry(ctx context.Context, reg *config.Registry, password string) (Finding, error) {
	if err := files.Abs(&reg.PasswordFile, &reg.CAFile); err != nil { // the agent may run in another directory
		return Finding{}, err
	}
	if reg.URL == "embedded" || reg.URL == "none" {
		reg.Type = reg.URL
		reg.URL = ""
	}
	if reg.URL == "" {
		return Finding{}, nil
	}
	address := strings.TrimRight(reg.URL, "/")
	schemes := []string{""}
	if !strings.Contains(address, "://") {
		schemes = []string{"https://", "http://"}
	}
	reg.URL = schemes[0] + address
	var firstErr error
	for _, scheme := range schemes {
		candidate := *reg
		candidate.URL = scheme + address
		id, err := f.identify(ctx, &candidate)
		if err == nil {
			*reg = candidate
			if reg.Type == "" {
				reg.Type = id.Type
			}
			found := f.describe(ctx, *reg, id, password)
			found.Type = id.Type
			return found, nil
		}
		if ctx.Err() != nil {
			return Finding{}, context.Cause(ctx)
		}
		if firstErr == nil {
			firstErr = err
		}
		if isCertificateError(err) || errors.Is(err, registry.ErrInvalid) { // something answers, or nothing ever can
			break
		}
	}
	fix := ""
	if reg.Type == "" {
		reg.Type = registry.TypeOCI
		fix = "If it is a Harbor, set registry.type to harbor."
	}
	if errors.As(firstErr, new(x509.UnknownAuthorityError)) {
		return Finding{
			Text: "The certificate of " + reg.URL + " is signed by an authority that this machine does not trust.",
			Fix: "The agent can't use the registry without the certificate of that authority, which --registry-ca-file names. " +
				"To add it afterwards, set registry.caFile. For a Harbor, run instead: " +
				harbor.SetupCommand(reg.URL, f.configFile, true) + " --ca-file FILE",
			Untrusted: true,
		}, nil
	}
	firstErr = wording.WithoutURL(firstErr) // the sentence has it already
	return Finding{Text: "The registry at " + reg.URL + " could not be asked: " + wording.Of(firstErr) + ".", Fix: fix}, nil
}

// identify asks a registry what it is. If its certificate is not trusted, it tries the authorities that Docker trusts.
func (f finder) identify(ctx context.Context, r *config.Registry) (registry.Identity, error) {
	id, err := requestIdentity(ctx, *r)
	if r.CAFile != "" || !errors.As(err, new(x509.UnknownAuthorityError)) {
		return id, err
	}
	_, host, _ := strings.Cut(r.URL, "://")
	caFiles, _ := filepath.Glob(filepath.Join(f.dockerCerts, host, "*.crt")) // fails only for a host with brackets
	for _, file := range caFiles {
		withCA := *r
		withCA.CAFile = file
		if id, err := requestIdentity(ctx, withCA); err == nil {
			r.CAFile = file
			return id, nil
		}
	}
	return id, err
}

func requestIdentity(ctx context.Context, r config.Registry) (registry.Identity, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	r.Type = "" // it is what we want to know
	c, err := newClient(r, "")
	if err != nil {
		return registry.Identity{}, err
	}
	defer c.CloseIdle()
	return c.Identify(ctx)
}

// describe tries the login of a registry that answers, and says what is known.
func (f finder) describe(ctx context.Context, reg config.Registry, id registry.Identity, password string) Finding {
	text := "Found an OCI registry at " + reg.URL
	if id.Type == registry.TypeHarbor {
		text = "Found a Harbor at " + reg.URL
	}
	if reg.CAFile != "" {
		text += ", with the authority in " + reg.CAFile
	}
	switch {
	case !id.Login:
		return Finding{Text: text + ". It needs no login.", Login: LoginNotNeeded}
	case reg.Username == "":
		fix := "Set registry.username and registry.passwordFile."
		if id.Type == registry.TypeHarbor {
			fix = "To create the agent's account, run afterwards: " + harbor.SetupCommand(reg.URL, f.configFile, true)
		}
		return Finding{Text: text + ". It needs a login.", Fix: fix, Login: LoginMissing}
	}
	if password == "" {
		data, _ := files.ReadFile(reg.PasswordFile) // a file that is missing has no password yet
		password = textfile.Value(data)
		if password == "" {
			fix := "Set registry.passwordFile."
			if reg.PasswordFile != "" {
				fix = "Write the password into " + reg.PasswordFile + "."
			}
			return Finding{Text: text + ". It needs the password of " + reg.Username + ".", Fix: fix, Login: LoginMissing}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	c, err := newClient(reg, password)
	if err == nil {
		defer c.CloseIdle()
		err = c.Ping(ctx)
	}
	switch {
	case err == nil:
		return Finding{Text: text + ". The login of " + reg.Username + " works.", Login: LoginWorks}
	case errors.Is(err, registry.ErrUnauthorized), errors.Is(err, registry.ErrDenied):
		return Finding{
			Text:  text + ". It refuses the login of " + reg.Username + ".",
			Fix:   "Correct registry.username, or the password in registry.passwordFile.",
			Login: LoginRefused,
		}
	}
	return Finding{Text: text + ". The login could not be tried: " + wording.Of(err) + "."}
}

func newClient(r config.Registry, password string) (*registry.Client, error) {
	if r.Type != registry.TypeHarbor {
		r.Type = registry.TypeOCI
	}
	return registry.New(registry.Config{
		Type:     r.Type,
		URL:      r.URL,
		Username: r.Username,
		CAFile:   r.CAFile,
		Password: func() (string, error) { return password, nil },
	})
}

// isCertificateError reports whether a server was reached whose certificate is not valid for it here.
func isCertificateError(err error) bool {
	return slices.ContainsFunc([]any{new(x509.UnknownAuthorityError), new(x509.HostnameError), new(x509.CertificateInvalidError)},
		func(target any) bool { return errors.As(err, target) })
}
