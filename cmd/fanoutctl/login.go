package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// A login replaces the user's certificate. "fanoutctl login" gets two tokens from the OpenID Connect server, which is
// also called the issuer. The ID token is sent to the agent with each call, and the refresh token gets a new ID token
// when the old one expires. Both are saved in one file for each trust domain, which is the fabric's name in its
// certificates. Later commands use that file through savedLogin.

const (
	// renewBefore is how long before its expiry an ID token is renewed.
	renewBefore = 30 * time.Second

	// These are the timeouts of the local HTTP server to which the browser returns after a login.
	callbackHeaderTimeout   = 10 * time.Second
	callbackShutdownTimeout = 3 * time.Second
)

// loginFlags holds the flags of "fanoutctl login".
type loginFlags struct {
	conf       login.Config
	secretFile string
	device     bool
	port       uint16
}

func (a *app) loginCommand() *cobra.Command {
	var opts loginFlags
	cmd := &cobra.Command{
		Use:   "login",
		Short: "Log in with OpenID Connect, instead of a certificate",
		Long: `Log in at the OpenID Connect server of the fabric, in a browser, or with a code on another device if this
machine has no browser. The agent must have "oidc" in its configuration. Your other commands then use the
login, and renew it, for all agents of the trust domain. It is in $XDG_CONFIG_HOME/fanout, by default
~/.config/fanout, where only you can read it.`,
		Example: `  fanoutctl config set prod --server hq.example.com:7400 --tls-ca ca.crt
  fanoutctl login
  fanoutctl login --device`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := a.withTimeout(cmd.Context())
			defer cancel()
			err := a.login(ctx, opts)
			if errors.Is(err, context.DeadlineExceeded) {
				return context.Cause(ctx) // errTimeout if --timeout has passed, which has its own exit code
			}
			return err
		},
	}

	cmd.Flags().StringVar(&opts.conf.Issuer, "issuer", "", "address of the OpenID Connect server (default: the agent's)")
	cmd.Flags().StringVar(&opts.conf.ClientID, "client-id", "", "ID of fanout there (default: the agent's)")
	cmd.Flags().StringVar(&opts.conf.Scopes, "scopes", "",
		"scopes to ask for, separated by spaces (default: the agent's, unless you set --issuer and --client-id)")
	cmd.Flags().StringVar(&opts.secretFile, "client-secret-file", "", "file with the secret of that ID, if it has one")
	cmd.Flags().StringVar(&opts.conf.CAFile, "issuer-ca", "", "CA of the server's certificate, if the system does not trust it")
	cmd.Flags().BoolVar(&opts.device, "device", false, "log in with a code on another device")
	cmd.Flags().Uint16Var(&opts.port, "port", 0, "port for the answer of the browser, if the server allows only one (default: any)")
	a.completeFlag(cmd, "issuer-ca", completeFiles)
	return cmd
}

func (a *app) logoutCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "logout",
		Short:             "Delete your login",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		Long:              `Delete the login for the trust domain of the current context, or of --trust-domain, from this machine.`,
		Example:           "  fanoutctl logout",
		RunE: func(*cobra.Command, []string) error {
			t, err := a.resolveTarget()
			if err = cmp.Or(err, t.trustDomainErr); err != nil {
				return err
			}

			existed, err := userconf.RemoveLogin(userconf.LoginPath(a.env, t.tls.TrustDomain))
			if err != nil {
				return err
			}
			if !existed {
				fmt.Fprintln(a.stderr, "You were not logged in.")
				return nil
			}
			fmt.Fprintln(a.stderr, "Logged out of "+t.tls.TrustDomain+".")
			return nil
		},
	}
}

// usesLogin reports whether the user authenticates with an OpenID Connect login. That is the case if t has a
// CA and a trust domain, but no certificate and no key.
func (t target) usesLogin() bool {
	hasCertificate := t.tls.Cert != "" || t.tls.Key != ""
	return !hasCertificate && t.tls.CA != "" && t.tls.TrustDomain != ""
}

// savedLogin returns the credentials from the user's saved login for the trust domain of t. It returns an
// error if the user is not logged in.
func (a *app) savedLogin(t userconf.TLS) (*client.Login, error) {
	path := userconf.LoginPath(a.env, t.TrustDomain)
	saved, err := userconf.LoadLogin(path)
	if err != nil {
		return nil, &advice.Error{What: err.Error(), Hint: "Run: fanoutctl login", Err: err}
	}
	if saved == nil {
		return nil, &advice.Error{
			What:  "you are not logged in to " + t.TrustDomain,
			Hint:  "Run: fanoutctl login. Or use a certificate: --tls-cert and --tls-key.",
			Usage: true,
		}
	}

	token := func(ctx context.Context) (string, error) { return loadOrRenewToken(ctx, path) }
	return &client.Login{CAFile: t.CA, TrustDomain: t.TrustDomain, Token: token}, nil
}

// loadOrRenewToken returns the ID token of the login that is saved at path, and renews it if necessary:
//
//   - If the token stays valid for more than renewBefore, it is returned as it is.
//   - If the login has no refresh token, the token is returned even if it has expired.
//   - Otherwise the token is renewed, and the new one is saved and returned. While the OpenID Connect server is
//     down, the old token is returned until it expires.
func loadOrRenewToken(ctx context.Context, path string) (string, error) {
	saved, err := userconf.LoadLogin(path)
	if err != nil {
		return "", err
	}
	if saved != nil && (remainingValidity(saved) > renewBefore || saved.RefreshToken == "") {
		return saved.IDToken, nil
	}
	return renewToken(ctx, path)
}

// renewToken renews the ID token of the login that is saved at path, and returns the token to use.
func renewToken(ctx context.Context, path string) (string, error) {
	unlock, err := userconf.LockLogin(path)
	if err != nil {
		return "", err
	}
	defer unlock()

	// Read the login under the lock, because another process may have renewed it meanwhile.
	saved, err := userconf.LoadLogin(path)
	if err != nil {
		return "", err
	}
	if saved == nil {
		return "", errors.New("you are not logged in")
	}
	if remainingValidity(saved) > renewBefore {
		return saved.IDToken, nil
	}

	provider, err := login.New(login.Config{
		Issuer:       saved.Issuer,
		ClientID:     saved.ClientID,
		ClientSecret: saved.ClientSecret,
		CAFile:       saved.CAFile,
	})
	if err != nil {
		return "", err
	}
	defer provider.Close()

	tokens, _, err := provider.Refresh(ctx, saved.RefreshToken)
	if errors.Is(err, login.ErrUnavailable) && remainingValidity(saved) > 0 {
		return saved.IDToken, nil
	}
	if err != nil {
		return "", err
	}

	saved.IDToken = tokens.ID
	saved.RefreshToken = tokens.Refresh
	return saved.IDToken, saved.Save(path)
}

// remainingValidity returns the time until the ID token of l expires.
func remainingValidity(l *userconf.Login) time.Duration { return time.Until(login.Expiry(l.IDToken)) }

// login logs the user in at the OpenID Connect server, saves the tokens, and prints the user's name and roles
// as the agent sees them.
func (a *app) login(ctx context.Context, opts loginFlags) error {
	t, err := a.resolveTarget()
	if err != nil {
		return err
	}
	if err := t.checkCanLogIn(); err != nil {
		return err
	}
	if err := a.completeLoginConfig(ctx, t, &opts); err != nil {
		return err
	}

	provider, err := login.New(opts.conf)
	if err != nil {
		return err
	}
	defer provider.Close()
	tokens, person, err := a.authenticate(ctx, provider, opts)
	if err != nil {
		return err
	}

	saved := userconf.Login{
		Issuer:       opts.conf.Issuer,
		ClientID:     opts.conf.ClientID,
		ClientSecret: opts.conf.ClientSecret,
		CAFile:       opts.conf.CAFile,
		IDToken:      tokens.ID,
		RefreshToken: tokens.Refresh,
	}
	if err := saved.Save(userconf.LoginPath(a.env, t.tls.TrustDomain)); err != nil {
		return err
	}

	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := fetchAccess(ctx, c)
		if err != nil {
			return err
		}
		return a.print(describeLogin(r, person, t.tls.TrustDomain))
	})
}

// checkCanLogIn returns an error unless the connection to t would use a login.
func (t target) checkCanLogIn() error {
	if t.trustDomainErr != nil {
		return t.trustDomainErr
	}
	if t.usesLogin() && !t.isSocket() {
		return nil
	}

	what := "login needs an agent's address and its certificate authority"
	if t.tls.Cert != "" {
		what = "you use a certificate for " + t.servers.String() + ", so no login is needed"
	}
	return &advice.Error{
		What:  what,
		Usage: true,
		Hint:  "Set --server HOST:PORT and --tls-ca without a certificate, or use a context that has them (fanoutctl config set).",
	}
}

// completeLoginConfig adds to opts.conf the client's secret from its file, and the agent's defaults.
func (a *app) completeLoginConfig(ctx context.Context, t target, opts *loginFlags) error {
	// The path is saved with the login, and later commands may run in another directory.
	if err := files.Abs(&opts.conf.CAFile); err != nil {
		return err
	}
	if opts.secretFile != "" {
		secret, err := files.ReadFile(opts.secretFile)
		if err != nil {
			return err
		}
		opts.conf.ClientSecret = textfile.Value(secret)
	}
	if opts.conf.Issuer == "" || opts.conf.ClientID == "" {
		return a.findIssuer(ctx, t, &opts.conf)
	}
	return nil
}

// describeLogin returns the output of a successful login. The user's name and roles come from the agent's
// response r, and the teams from the ID token.
func describeLogin(r *adminv1.AccessResponse, person *login.Person, trustDomain string) view.Login {
	doc := view.Login{
		SchemaVersion: view.SchemaVersion,
		User:          r.GetCaller(),
		Teams:         append([]string{}, person.Teams...),
		Roles:         []string{},
		Issuer:        person.Issuer,
		TrustDomain:   trustDomain,
	}
	if person.TeamsOmitted {
		doc.Warning = login.TeamsOmittedText
	}

	caller := access.Person{Name: r.GetCaller(), Teams: person.Teams}
	for _, b := range access.About(r.GetAccess(), caller).GetBindings() {
		if !slices.Contains(doc.Roles, b.GetRole()) {
			doc.Roles = append(doc.Roles, b.GetRole())
		}
	}
	return doc
}

// findIssuer fills the issuer, the client ID and the scopes in conf with the agent's values, where they are
// empty.
func (a *app) findIssuer(ctx context.Context, t target, conf *login.Config) error {
	cfg := a.clientConfig(t)
	emptyToken := func(context.Context) (string, error) { return "", nil }
	cfg.Login = &client.Login{CAFile: t.tls.CA, TrustDomain: t.tls.TrustDomain, Token: emptyToken}
	c, err := client.New(cfg)
	if err != nil {
		return err
	}
	defer c.Close()

	// Make a call without a token on purpose. The agent refuses it, and the details of the error say where to
	// log in.
	_, err = fetchAccess(ctx, c)
	for _, d := range status.Convert(err).Details() {
		if r, ok := d.(*adminv1.LoginRequired); ok {
			conf.Issuer = cmp.Or(conf.Issuer, r.GetIssuer())
			conf.ClientID = cmp.Or(conf.ClientID, r.GetClientId())
			conf.Scopes = cmp.Or(conf.Scopes, r.GetScopes())
			return nil
		}
	}

	if err == nil {
		err = errors.New("the agent did not say where to log in; set --issuer and --client-id")
	}
	return explainError(ctx, c, err)
}
