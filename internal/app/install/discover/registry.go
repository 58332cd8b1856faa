// Package discover completes the registry settings in the configuration of a new site. The user gives an
// address, and the package gets the other settings by asking the registry.
//
// It completes the values that the user has set, for example by a scheme or to an absolute path, and fills in the
// empty ones. A registry that does not answer is not an error: it counts as a generic OCI registry, unless the
// user has set a type.
package discover

import (
	"context"
	"crypto/x509"
	"errors"
	"path/filepath"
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
	// dockerCerts is the directory with the CAs that Docker trusts. It has a subdirectory for each registry.
	dockerCerts = "/etc/docker/certs.d"
)

// Login is the result of trying the login in the settings of a registry.
type Login int

// These are the values of Login.
const (
	LoginUnknown   Login = iota // the registry gave no answer
	LoginNotNeeded              // the registry does not ask for a login
	LoginMissing                // the registry asks for a login, but the user name or the password is not set
	LoginRefused                // the registry refuses the login
	LoginWorks                  // the registry accepts the login
)

// Finding is the result of examining a registry.
type Finding struct {
	// Text describes the result to the user. It is empty if there was no registry to examine.
	Text string
	// Fix tells the user what to set in the configuration. It is empty if there is no such advice.
	Fix string
	// Type is the type that the registry reports. It is empty if the registry gave no answer.
	Type string
	// Login is the result of trying the login.
	Login Login
	// Untrusted reports whether the registry's certificate is signed by an unknown CA, so that caFile must be
	// set.
	Untrusted bool
}

func (f Finding) String() string { return strings.TrimSpace(f.Text + " " + f.Fix) }

// Registry completes the settings r of a registry in place. r.URL may also be a host name, "embedded" or
// "none". Registry finds the scheme of the address, the type of the registry, and the CA that Docker uses for
// it.
//
// It also tries the login. If password is not empty, it is used in place of the content of r.PasswordFile.
// configFile is the configuration that will contain the settings. It only appears in the commands that
// Finding.Fix suggests.
func Registry(ctx context.Context, r *config.Registry, password, configFile string) (Finding, error) {
	return finder{dockerCerts, configFile}.registry(ctx, r, password)
}

// finder implements Registry. Tests give it a directory of their own for Docker's CAs.
type finder struct {
	dockerCerts string // the directory with the CAs that Docker trusts
	configFile  string // the configuration that will contain the settings
}

// registry does the work of Registry.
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

	id, err := f.identifyWithScheme(ctx, reg)
	if err != nil {
		if ctx.Err() != nil {
			return Finding{}, context.Cause(ctx)
		}

		// The registry could not be identified, so fall back to the generic type, and explain the failure.
		fix := ""
		if reg.Type == "" {
			reg.Type = registry.TypeOCI
			fix = "If it is a Harbor, set registry.type to harbor."
		}
		return f.explainFailure(*reg, err, fix), nil
	}

	if reg.Type == "" {
		reg.Type = id.Type
	}
	found := f.checkLogin(ctx, *reg, id, password)
	found.Type = id.Type
	return found, nil
}

// identifyWithScheme is like identify, but also adds a missing scheme to reg.URL. It tries HTTPS and then HTTP.
// If neither works, it keeps HTTPS, and returns the error of that attempt.
func (f finder) identifyWithScheme(ctx context.Context, reg *config.Registry) (registry.Identity, error) {
	address := strings.TrimRight(reg.URL, "/")
	if strings.Contains(address, "://") {
		reg.URL = address
		return f.identify(ctx, reg)
	}

	reg.URL = "https://" + address
	id, httpsErr := f.identify(ctx, reg)
	if httpsErr == nil {
		return id, nil
	}
	if !mayTryHTTP(ctx, httpsErr) {
		return registry.Identity{}, httpsErr
	}

	overHTTP := *reg
	overHTTP.URL = "http://" + address
	id, err := f.identify(ctx, &overHTTP)
	if err != nil {
		return registry.Identity{}, httpsErr
	}
	*reg = overHTTP
	return id, nil
}

// mayTryHTTP reports whether HTTP is worth an attempt after HTTPS has failed with err.
func mayTryHTTP(ctx context.Context, err error) bool {
	switch {
	case ctx.Err() != nil:
		return false
	case isCertificateError(err):
		return false // The server does speak HTTPS.
	case errors.Is(err, registry.ErrInvalid):
		return false // A server has sent an invalid response, or the address itself is invalid.
	}
	return true
}

// explainFailure returns the finding for a registry that could not be identified because of err. defaultFix is
// the advice for all errors but an untrusted certificate.
func (f finder) explainFailure(reg config.Registry, err error, defaultFix string) Finding {
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return Finding{
			Text: "The certificate of " + reg.URL + " is signed by an authority that this machine does not trust.",
			Fix: "The agent can't use the registry without the certificate of that authority, which --registry-ca-file names. " +
				"To add it afterwards, set registry.caFile. For a Harbor, run instead: " +
				harbor.SetupCommand(reg.URL, f.configFile, true /* write */) + " --ca-file FILE",
			Untrusted: true,
		}
	}

	err = wording.WithoutURL(err) // the sentence below already has the URL
	return Finding{Text: "The registry at " + reg.URL + " could not be asked: " + wording.Of(err) + ".", Fix: defaultFix}
}

// identify asks a registry for its type. If the registry's certificate is not trusted and r.CAFile is empty,
// it tries the CAs that Docker trusts for that host, and stores the first one that works in r.CAFile.
func (f finder) identify(ctx context.Context, r *config.Registry) (registry.Identity, error) {
	id, err := requestIdentity(ctx, *r)
	if r.CAFile != "" || !errors.As(err, new(x509.UnknownAuthorityError)) {
		return id, err
	}

	_, host, _ := strings.Cut(r.URL, "://")
	// Glob fails only for a host with brackets. No CA is tried then.
	caFiles, _ := filepath.Glob(filepath.Join(f.dockerCerts, host, "*.crt"))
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

// requestIdentity makes one attempt to identify the registry with the settings r, without a password.
func requestIdentity(ctx context.Context, r config.Registry) (registry.Identity, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()

	r.Type = "" // the type is yet to be found out
	c, err := newClient(r, "" /* password */)
	if err != nil {
		return registry.Identity{}, err
	}
	defer c.CloseIdle()
	return c.Identify(ctx)
}

// checkLogin tries the login of a registry that has answered, and returns the finding for the user. If password
// is empty, it uses the content of reg.PasswordFile.
func (f finder) checkLogin(ctx context.Context, reg config.Registry, id registry.Identity, password string) Finding {
	text := "Found an OCI registry at " + reg.URL
	if id.Type == registry.TypeHarbor {
		text = "Found a Harbor at " + reg.URL
	}
	if reg.CAFile != "" {
		text += ", with the authority in " + reg.CAFile
	}

	asksForLogin := id.Login
	if !asksForLogin {
		return Finding{Text: text + ". It needs no login.", Login: LoginNotNeeded}
	}
	if reg.Username == "" {
		fix := "Set registry.username and registry.passwordFile."
		if id.Type == registry.TypeHarbor {
			command := harbor.SetupCommand(reg.URL, f.configFile, true /* write */)
			fix = "To create the agent's account, run afterwards: " + command
		}
		return Finding{Text: text + ". It needs a login.", Fix: fix, Login: LoginMissing}
	}

	if password == "" {
		// A missing file means that there is no password yet.
		data, _ := files.ReadFile(reg.PasswordFile)
		password = textfile.Value(data)
	}
	if password == "" {
		fix := "Set registry.passwordFile."
		if reg.PasswordFile != "" {
			fix = "Write the password into " + reg.PasswordFile + "."
		}
		return Finding{Text: text + ". It needs the password of " + reg.Username + ".", Fix: fix, Login: LoginMissing}
	}

	err := logIn(ctx, reg, password)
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

// logIn makes one attempt to log in to the registry with the settings reg.
func logIn(ctx context.Context, reg config.Registry, password string) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()

	c, err := newClient(reg, password)
	if err != nil {
		return err
	}
	defer c.CloseIdle()
	return c.Ping(ctx)
}

// newClient returns a client for the registry with the settings r. It treats every type but Harbor as a
// generic OCI registry.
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

// isCertificateError reports whether err means that a server was reached, but its certificate could not be
// verified.
func isCertificateError(err error) bool {
	return errors.As(err, new(x509.UnknownAuthorityError)) ||
		errors.As(err, new(x509.HostnameError)) ||
		errors.As(err, new(x509.CertificateInvalidError))
}
