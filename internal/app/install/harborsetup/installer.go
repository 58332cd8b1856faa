package harborsetup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"

	"github.com/fanout-io/fanout/internal/app/install/discover"
	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// Installer sets up Harbor for the commands "init" and "join", before the agent first starts. It holds the
// login of an administrator, which Harbor has already accepted. Those commands create the Installer before
// they write a file or use a token, so that a wrong login changes nothing. There are two ways to use it:
//   - For a new site, call Request.Connect and then Complete.
//   - For a site that already has a configuration file, call Request.Resume and then Update.
//
// The agent's account in Harbor is written to the configuration only after all other steps have succeeded. So a
// site without an account is unfinished, and the same command continues its setup.
type Installer struct {
	client *harbor.Client
	env    func(name string) string
}

// Connect logs in to the registry reg, and checks that it is a Harbor that can be set up now. It changes
// nothing. found is the result of discover.Registry for that registry.
func (r *Request) Connect(ctx context.Context, reg config.Registry, found discover.Finding) (*Installer, error) {
	if err := checkFinding(reg.URL, found); err != nil {
		return nil, err
	}

	password, err := r.password(ctx, reg.URL)
	if err != nil {
		return nil, err
	}
	if password == "" {
		return nil, usageError("the password of "+r.Username+" at "+reg.URL+" is missing",
			"Put it into the file of --harbor-password-file, or into the environment variable "+PasswordVariable+".")
	}

	client, err := harbor.New(harbor.Config{URL: reg.URL, Username: r.Username, Password: password, CAFile: reg.CAFile})
	if err != nil {
		return nil, err
	}
	defer client.Close() // This closes only the idle connections, so the Installer can still use the client.

	if err := checkHarbor(ctx, client); err != nil {
		return nil, &advice.Error{What: err.Error(), Hint: nothingChanged, Err: err}
	}
	return &Installer{client: client, env: r.Env}, nil
}

// Resume is like Connect, for a site whose configuration cfg already exists in file. It returns nil if no
// setup was requested. It also returns nil if the site already has an account: the command may run at every
// start of the agent, and that start must not depend on Harbor.
func (r *Request) Resume(ctx context.Context, file string, cfg *config.Config) (*Installer, error) {
	if !r.Wanted || hasAccount(cfg) {
		return nil, nil
	}

	reg := cfg.Registry

	// Without a password, Registry reads the password file of reg, if there is one.
	found, err := discover.Registry(ctx, &reg, "" /* password */, file)
	if err != nil {
		return nil, err
	}
	return r.Connect(ctx, reg, found)
}

// hasAccount reports whether a configuration has a login for its registry.
func hasAccount(cfg *config.Config) bool {
	if cfg.Registry.Username == "" {
		return false
	}

	// "harbor setup --remove" deletes the password file, but leaves the username in the configuration. So the
	// account counts as gone if that file is missing.
	_, err := os.Stat(cfg.Registry.PasswordFile)
	return !errors.Is(err, os.ErrNotExist)
}

// NextCommand returns the command that creates the site's account, and writes it to the configuration in file.
// It returns "" if the registry reg is not a Harbor, or already has an account.
func NextCommand(file string, reg config.Registry) string {
	if reg.Type != registry.TypeHarbor || reg.Username != "" {
		return ""
	}
	return harbor.SetupCommand(reg.URL, file, true /* write */)
}

const nothingChanged = "Nothing was changed. Correct that, and run the same command again."

// checkFinding returns an error unless found shows that a Harbor has answered at url.
func checkFinding(url string, found discover.Finding) error {
	what := "Harbor can't be set up. " + strings.TrimSuffix(found.Text, ".")
	switch {
	case found.Untrusted:
		return &advice.Error{
			What: what,
			Hint: "Nothing was changed. Name the certificate of that authority with --registry-ca-file.",
		}
	case found.Type == "": // no registry has answered
		return &advice.Error{
			What: what,
			Hint: "Nothing was changed. Check --registry, or wait until Harbor has started. Then run the command again.",
		}
	case found.Type != registry.TypeHarbor:
		return usageError("--harbor-setup needs a Harbor, but "+url+" is another registry",
			"Leave the flag out, and name the agent's account with --registry-username and --registry-password-file.")
	}
	return nil
}

// checkHarbor returns an error if a setup would fail because of a wrong login, an old version of Harbor, or
// its read-only mode.
func checkHarbor(ctx context.Context, client *harbor.Client) error {
	// With a wrong password, most requests succeed and return only public data. This request needs an
	// administrator, so it tests the login.
	if _, err := client.Robot(ctx, commonRobot); err != nil {
		return explainRefusal(ctx, client, err)
	}

	version, err := client.Version(ctx)
	if err != nil {
		return err
	}
	if err := harborrights.CheckVersion(version); err != nil {
		return err
	}

	readOnly, err := client.ReadOnly(ctx)
	if err != nil {
		return err
	}
	if readOnly {
		return errors.New(client.URL() + " is in read-only mode, so it can't create the agent's account")
	}
	return nil
}

// explainRefusal finds out whether Harbor itself is to blame for a refused request. Without its database, Harbor
// refuses even the right password. So explainRefusal lists the projects, which needs no login. If that fails with
// a server error, it reports that Harbor is down. Otherwise it returns refusal.
func explainRefusal(ctx context.Context, client *harbor.Client, refusal error) error {
	_, err := client.Projects(ctx)
	answer, ok := errors.AsType[*harbor.Error](err)
	if ok && answer.Status >= http.StatusInternalServerError {
		return fmt.Errorf("%s is starting, or a part of it is down: %w", client.URL(), err)
	}
	return refusal
}

// Complete sets up Harbor for a configuration that has not been written yet. text is that configuration, and
// file is its future path. Complete returns the text with the settings for the account and the webhook, and
// the report of the setup. With dryRun it changes nothing. systemd is nil unless systemd will run the agent.
func (i *Installer) Complete(ctx context.Context, file string, text []byte, systemd *service.Systemd, dryRun bool) (
	[]byte, *view.HarborSetup, error,
) {
	s, err := i.run(ctx, Options{ConfigFile: file, plannedConfig: text, DryRun: dryRun}, systemd)
	if err != nil {
		return nil, nil, err
	}

	edited, _, err := s.agent.editConfig(s.want.missingSettings(s.agent.config))
	if err != nil {
		return nil, nil, err
	}
	s.report.Written = true // The caller writes the text.
	return []byte(edited), s.result(), nil
}

// Update is like Complete, for a configuration that already exists. It writes the new settings to file.
func (i *Installer) Update(ctx context.Context, file string, systemd *service.Systemd) (*view.HarborSetup, error) {
	s, err := i.run(ctx, Options{ConfigFile: file, NeedConfig: true}, systemd)
	if err != nil {
		return nil, err
	}
	if err := s.writeConfig(s.want.missingSettings(s.agent.config)); err != nil {
		return nil, err
	}

	// If the agent's socket exists, the agent may already be running without an account. It then needs a
	// restart to read the new settings.
	if _, err := os.Stat(s.Socket()); err == nil && s.report.Written {
		s.note("The agent seems to run. Restart it, so that it uses the account.")
	}
	return s.result(), nil
}

// run performs all steps of a setup except the change of the configuration.
func (i *Installer) run(ctx context.Context, opts Options, systemd *service.Systemd) (*Setup, error) {
	defer i.client.Close()

	opts.URL = i.client.URL()
	opts.FindService = func(string) *service.Systemd { return systemd }
	opts.Env = func(name string) (string, bool) {
		value := i.env(name)
		return value, value != ""
	}

	s, err := New(opts)
	if err != nil {
		return nil, explainUnfinished(err)
	}
	// Without a Fabric, which is a connection to the agent, Run leaves the robots of pull accounts alone.
	if _, err := s.Run(ctx, i.client, nil /* fabric */); err != nil {
		return nil, explainUnfinished(err)
	}

	// "init" and "join" deal with the agent's start themselves, so the report must not suggest a restart.
	s.report.Restart = ""

	// The agent needs a new listen address if Harbor can't send its webhooks to the configured one.
	opensPort := s.want.listen != "" && s.want.listen != s.agent.config.HTTP.Listen
	if opensPort {
		_, port, _ := net.SplitHostPort(s.want.listen)
		s.note("For the webhooks, the agent opens port %s on all addresses. The health checks and the metrics are there, too.", port)
	}
	return s, nil
}

// explainUnfinished adds a hint on how to continue to the error of a setup. The error's own hint may name
// flags that only "harbor setup" has, so the new hint also explains how to use that command.
func explainUnfinished(err error) error {
	hint := "The agent was not started. The same command continues the setup.\n" +
		`For the flags of "fanoutctl harbor setup", replace --harbor-setup by --no-start, and run that command afterwards.`
	if advised, ok := errors.AsType[*advice.Error](err); ok && advised.Hint != "" {
		hint = advised.Hint + "\n" + hint
	}
	return &advice.Error{What: "setting up Harbor: " + err.Error(), Hint: hint, Err: err}
}
