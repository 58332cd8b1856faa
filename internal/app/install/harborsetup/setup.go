// Package harborsetup prepares a Harbor for the agent on this machine, and can undo that. It gives the agent a
// robot account, gives the projects of headquarters a webhook, stores both secrets, and finds the settings
// that the agent's configuration needs. It also maintains the robots that represent pull accounts.
//
// Each step reads the current state, decides what must change, and changes only that. So a setup can be
// repeated, and a repeated setup continues one that has failed.
//
// The agent keeps its configuration until somebody restarts it, so its files and its account must keep working:
//   - A file that the configuration names is only overwritten if the password in it no longer works.
//   - An account only gets a new secret if no file has a working secret, and no other agent uses the account.
package harborsetup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/app/install/tagrules"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// Options describe the setup that the user asks for. Empty fields get their values from the agent's
// configuration.
type Options struct {
	URL    string // the address of Harbor
	CAFile string // the CA that has signed Harbor's certificate

	ConfigFile    string // the path of the agent's configuration; it is required
	NeedConfig    bool   // it is an error if that file does not exist
	plannedConfig []byte // the text of that file, if the file has not been written yet

	Robot        string // the name of the agent's account, without Harbor's prefix
	PasswordFile string // the file for the account's secret
	SecretsDir   string // the directory for the account's secret and the secret of the webhooks
	Webhook      string // the address at which Harbor reaches the agent

	PullAccounts  []PullAccount // each of these accounts gets a robot
	FollowPrivate bool          // the agent gets the right to make projects private

	DryRun bool // change nothing, and return what would change
	Write  bool // set the missing lines in the configuration
	Remove bool // delete the account, the webhooks and their secrets

	// Site makes Remove delete the account and the webhooks of another site, whose machine is gone.
	Site string

	// Waiting is called with the reason when the setup has to wait for a long time. It may be nil.
	Waiting func(why string)

	// Env looks up the variables in the configuration.
	Env func(name string) (string, bool)
	// FindService returns the service manager that runs the agent whose configuration is in dir, or nil if it
	// is unknown.
	FindService func(dir string) *service.Systemd
}

// Harbor is the part of *harbor.Client that a setup uses. It needs the login of an administrator.
type Harbor interface {
	Version(ctx context.Context) (string, error)

	RobotPrefix(ctx context.Context) (string, error)
	Robot(ctx context.Context, name string) (*harbor.Robot, error)
	CreateRobot(ctx context.Context, name, description string, rights []harbor.Right) (login, secret string, err error)
	UpdateRobot(ctx context.Context, r *harbor.Robot) error
	RenewSecret(ctx context.Context, r *harbor.Robot) (string, error)
	DeleteRobot(ctx context.Context, r *harbor.Robot) error

	Robots(ctx context.Context) ([]harbor.Robot, error)
	ProjectRobots(ctx context.Context, p harbor.Project) ([]harbor.Robot, error)
	CreatePullRobot(ctx context.Context, name, description string, projects []string, ofProject bool) (*harbor.Robot, error)
	StoreRobot(ctx context.Context, r *harbor.Robot) error
	SetSecret(ctx context.Context, r *harbor.Robot, secret string) error

	tagrules.Harbor
	ProjectDetails(ctx context.Context) ([]harbor.ProjectDetails, error)
	SomeRepositories(ctx context.Context, p harbor.Project) ([]string, error)
	HasQuota(ctx context.Context, p harbor.Project) (bool, error)
	CreatePrivateProject(ctx context.Context, name string) error
	MakePrivate(ctx context.Context, p harbor.Project) error
	RemoveQuota(ctx context.Context, p harbor.Project) error

	Projects(ctx context.Context) ([]harbor.Project, error)
	WebhookSecret(ctx context.Context, projects []harbor.Project, address string) (string, error)
	EnsureWebhook(ctx context.Context, p harbor.Project, w harbor.Webhook, dryRun bool) (harbor.Change, error)
	DisableWebhook(ctx context.Context, p harbor.Project, w harbor.Webhook) (harbor.Change, error)
	RemoveWebhook(ctx context.Context, p harbor.Project, w harbor.Webhook, dryRun bool) (harbor.Change, error)
}

// Setup is one run of the setup, or of the removal. Create it with New, and then call Run.
type Setup struct {
	opts    Options
	agent   agent            // the agent as it is configured now
	want    desiredConfig    // the values that its configuration should get
	systemd *service.Systemd // it is nil if something else runs the agent

	// Run sets these fields.
	harbor      Harbor
	robotPrefix string // the prefix that Harbor adds to the names of robot accounts
	pulls       pullState

	report view.HarborSetup // each step adds its results and notes
}

// desiredConfig holds the values that the agent's configuration should have after the setup.
type desiredConfig struct {
	// These fields are the keys of the section "registry".
	url, caFile            string
	username, passwordFile string

	// hookURL is the address of the webhooks, or "" if the agent needs none.
	hookURL string
	// hookSecretFile is the file with the secret of the webhooks.
	hookSecretFile string
	// listen is the new value of http.listen, or "" if that key stays as it is.
	listen string
}

// New reads the agent's configuration, and checks the options. It does not need Harbor yet.
func New(opts Options) (*Setup, error) {
	if err := opts.checkSite(); err != nil {
		return nil, err
	}

	a, err := readAgent(opts.ConfigFile, opts.plannedConfig, opts.Env)
	if err != nil {
		return nil, err
	}
	url, err := harborURL(opts.URL, a)
	if err != nil {
		return nil, err
	}
	agentURL, _ := harbor.CleanURL(a.config.Registry.URL) // an embedded registry has none
	a.usesThisHarbor = agentURL == url

	s := &Setup{opts: opts, agent: a}
	if s.agent.isConfigured() {
		s.systemd = opts.FindService(filepath.Dir(s.agent.file))
	}
	if err := opts.checkAgainst(s.agent); err != nil {
		return nil, err
	}
	if s.want, err = desiredConfigOf(opts, url, s.agent); err != nil {
		return nil, err
	}

	removesOtherSite := opts.Site != "" && opts.Site != s.agent.config.Site
	if removesOtherSite {
		s.switchToSite(opts.Site)
	}
	s.startReport()
	return s, nil
}

// switchToSite replaces the data of the local agent by the name of another site, so that the removal of that site
// can't touch the local agent's account, webhooks or files. Only the way to reach Harbor stays.
func (s *Setup) switchToSite(site string) {
	s.agent = agent{file: s.agent.file, config: &config.Config{Site: site}}
	s.want = desiredConfig{url: s.want.url, caFile: s.want.caFile}
	s.systemd = nil
}

// startReport fills in the parts of the report that are known before the first step.
func (s *Setup) startReport() {
	s.report = view.HarborSetup{
		SchemaVersion: view.SchemaVersion,
		DryRun:        s.opts.DryRun,
		Deleted:       s.opts.Remove,
		Config:        s.agent.file,
		ConfigMissing: !s.agent.isConfigured(),
	}
	if s.systemd != nil {
		s.report.Restart = "systemctl restart " + service.Name
	}
	if s.want.hookURL != "" {
		s.report.Webhook = &view.HarborWebhook{
			URL:        s.want.hookURL,
			SecretFile: s.want.hookSecretFile,
			Projects:   []view.HarborProject{},
		}
	}
}

// harborURL returns the address that the user has given, or else that of the agent's Harbor.
func harborURL(given string, a agent) (string, error) {
	if given == "" && a.config.Registry.Type != registry.TypeHarbor {
		return "", usageError("--url is missing, and "+a.file+" names no Harbor", "Set it, as in: --url https://harbor.example.com")
	}

	url, err := harbor.CleanURL(cmp.Or(given, a.config.Registry.URL))
	if err != nil {
		return "", usageError(err.Error(), "" /* hint */)
	}
	return url, nil
}

// checkSite returns an error if Site is set without Remove, or is not a valid name.
func (o Options) checkSite() error {
	switch {
	case o.Site == "":
	case !o.Remove:
		return &advice.Error{
			What:  "--site needs --remove",
			Hint:  "To set up another site, run the command on its machine.",
			Usage: true,
		}
	case !config.ValidSite(o.Site):
		return &advice.Error{
			What:  fmt.Sprintf("--site %q is not the name of a site", o.Site),
			Hint:  "Write it without its group, such as hq-a.",
			Usage: true,
		}
	}
	return nil
}

// checkAgainst returns an error if the options do not suit the agent's configuration, or need a missing one.
func (o Options) checkAgainst(a agent) error {
	needsConfig := o.NeedConfig || o.Write
	if needsConfig && !a.isConfigured() {
		return &advice.Error{
			What: a.file + " does not exist",
			Hint: "Name the agent's configuration with --config. " +
				"Without --config and --write, the command prints what to set elsewhere.",
		}
	}
	if o.FollowPrivate && a.isConfigured() && a.config.Headquarters() {
		return &advice.Error{
			What:  "--follow-private is for a Harbor below headquarters",
			Usage: true,
			Hint:  "fanout never changes which projects are private at headquarters. Leave the flag out here.",
		}
	}
	return nil
}

// desiredConfigOf returns the desired configuration for the Harbor at url. The options come first, then the
// values in the agent's configuration, and then defaults. It leaves username empty, since the account is not
// known yet.
func desiredConfigOf(opts Options, url string, a agent) (want desiredConfig, err error) {
	want = desiredConfig{url: url, caFile: cmp.Or(opts.CAFile, a.config.Registry.CAFile)}
	want.passwordFile, want.hookSecretFile = desiredSecretFiles(opts, a)

	if want.hookURL, want.listen, err = desiredHookURL(opts, url, a); err != nil {
		return want, err
	}
	if want.hookURL != "" && !strings.HasSuffix(want.hookURL, harbor.HookPath) {
		return want, &advice.Error{
			What:  "--webhook " + want.hookURL + " is not an address for Harbor's webhooks",
			Hint:  "Write http://HOST:PORT" + harbor.HookPath + ".",
			Usage: true,
		}
	}

	err = files.Abs(&want.passwordFile, &want.caFile, &want.hookSecretFile)
	return want, err
}

// desiredSecretFiles returns the files for the secret of the account and for that of the webhooks.
func desiredSecretFiles(opts Options, a agent) (passwordFile, hookSecretFile string) {
	dir := cmp.Or(opts.SecretsDir, filepath.Dir(a.file))
	passwordFile = filepath.Join(dir, "registry-password")
	hookSecretFile = filepath.Join(dir, "webhook-secret")

	// The files that the configuration names stay, unless the user has chosen a directory.
	if opts.SecretsDir == "" {
		passwordFile = cmp.Or(a.config.Registry.PasswordFile, passwordFile)
		hookSecretFile = cmp.Or(a.config.Webhook.SecretFile, hookSecretFile)
	}
	return cmp.Or(opts.PasswordFile, passwordFile), hookSecretFile
}

// desiredHookURL returns the address to which the Harbor at url should send webhooks, or "" for no webhooks. If it
// has to derive that address, it also returns the value that http.listen needs for it.
func desiredHookURL(opts Options, url string, a agent) (hookURL, listen string, _ error) {
	if opts.Webhook != "" {
		return opts.Webhook, "", nil
	}

	// Only headquarters needs webhooks even if the user has named no address for them.
	have := a.config
	if !a.isConfigured() || !have.Headquarters() {
		return "", "", nil
	}
	if have.Webhook.URL != "" {
		return have.Webhook.URL, "", nil
	}

	hookURL = hookAddress(have, url)
	if hookURL == "" && !opts.Remove { // a removal also finds the webhooks by their name
		return "", "", &advice.Error{
			What:  "Harbor can't reach this agent at " + have.Fabric.Advertise,
			Hint:  "Set --webhook to an address that it can reach.",
			Usage: true,
		}
	}
	return hookURL, listenValueForHook(have, hookURL), nil
}

// URL returns the address of the Harbor.
func (s *Setup) URL() string { return s.want.url }

// CAFile returns the file with the CA that a client for this Harbor must trust, or "" for the CAs of the
// system.
func (s *Setup) CAFile() string { return s.want.caFile }

// Run carries out the setup, or the removal, and returns its report. Once the account is set up, Run returns a
// report even together with an error, because the user needs the settings in it.
//
// fabric is the connection to a running agent, which knows the pull accounts. If it is nil, the robots of pull
// accounts are left alone.
func (s *Setup) Run(ctx context.Context, h Harbor, fabric Fabric) (report *view.HarborSetup, err error) {
	s.harbor = h
	if s.robotPrefix, err = h.RobotPrefix(ctx); err != nil {
		return nil, err
	}
	if s.opts.Remove {
		return s.remove(ctx)
	}

	if err := s.readPullState(ctx, fabric); err != nil {
		return nil, err
	}
	acct, err := s.setUpAccount(ctx)
	if err != nil {
		return nil, err
	}

	// A failure with the robots of pull accounts does not stop the other steps. It is reported after them.
	pullsErr := s.setUpPullRobots(ctx)
	s.wakeAgent(acct) // a running agent now reads its rights and the robots again
	s.setUpProjects(ctx)
	connectErr := s.connectAgent(ctx)

	s.report.Settings = formatSettings(s.want.missingSettings(s.agent.config))
	if pullsErr != nil {
		return s.result(), errors.Join(pullsErr, connectErr)
	}
	return s.result(), connectErr
}

// result returns the report. It sets report.Changed if the account, a secret, a webhook, a robot or the
// configuration has changed. Other steps, such as the change of a project, set Changed themselves.
func (s *Setup) result() *view.HarborSetup {
	report := &s.report
	changes := []string{report.Account.Change, report.Account.PasswordChange}
	if report.Webhook != nil {
		changes = append(changes, report.Webhook.SecretChange)
		for _, p := range report.Webhook.Projects {
			changes = append(changes, p.Change)
		}
	}
	for _, robot := range report.PullAccounts {
		changes = append(changes, robot.Change)
	}

	listsChange := slices.ContainsFunc(changes, func(change string) bool { return change != "" && change != unchanged })
	wouldWrite := s.opts.DryRun && s.opts.Write && report.Settings != ""
	if listsChange || report.Written || wouldWrite {
		report.Changed = true
	}
	return report
}

// connectAgent performs the steps that follow the account: it sets up the webhooks, copies files for the
// agent, and writes its configuration. The configuration is written even if the webhook of a project has
// failed.
func (s *Setup) connectAgent(ctx context.Context) (err error) {
	var projects []harbor.Project
	// Without an address, the site needs no webhooks. projects then stays empty, so none is set up below.
	hook := s.webhook()
	if hook.Address != "" {
		if projects, err = s.harbor.Projects(ctx); err != nil {
			return err
		}
		if hook.Secret, err = s.setUpHookSecret(ctx, projects); err != nil {
			return err
		}
	}

	if err := s.adoptFiles(ctx); err != nil {
		return err
	}

	projectErr, ctxErr := s.setUpWebhooks(ctx, projects, hook)
	if ctxErr != nil {
		return ctxErr
	}

	if s.opts.Write && !s.opts.DryRun {
		if err := s.writeConfig(s.want.missingSettings(s.agent.config)); err != nil {
			return err
		}
	}
	return projectErr
}

// adoptFiles copies the secrets and the CA file into the directory of the configuration if the agent's service
// can't read them where they are. It updates their paths in s.want and in the report.
func (s *Setup) adoptFiles(ctx context.Context) error {
	if s.systemd == nil || s.opts.DryRun {
		return nil
	}

	files := service.LoginFiles(&s.want.passwordFile, &s.want.caFile)
	if s.want.hookURL != "" {
		files = append(files, service.File{Path: &s.want.hookSecretFile, Name: "webhook-secret"})
	}
	notes, err := s.systemd.Adopt(ctx, filepath.Dir(s.agent.file), files)

	s.report.Notes = append(s.report.Notes, notes...)
	s.report.Account.PasswordFile = s.want.passwordFile
	if s.want.hookURL != "" {
		s.report.Webhook.SecretFile = s.want.hookSecretFile
	}
	return err
}

// note adds a note for the user to the report.
func (s *Setup) note(format string, args ...any) {
	s.report.Notes = append(s.report.Notes, fmt.Sprintf(format, args...))
}
