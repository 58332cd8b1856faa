// Package harborsetup prepares a Harbor for the agent on this machine, and removes that again. It gives the
// agent a robot account, gives the projects of headquarters a webhook, stores both secrets, and finds the lines
// that the agent's configuration needs. It also keeps the robots that stand for pull accounts.
//
// Each step reads what exists, decides what must change, and changes only that. So a setup can be repeated, and
// it continues one that has failed.
//
// The agent keeps its configuration until somebody restarts it, so what it uses must keep working. A file that
// the configuration names gets other content only if its password no longer works. An account gets a new secret
// only if no file has one that works, and no other agent uses the account.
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

// Options are what the user asks for. What is empty follows from the agent's configuration.
type Options struct {
	URL    string // of Harbor
	CAFile string // the authority of Harbor's certificate

	ConfigFile string // of the agent; required
	NeedConfig bool   // it is an error if that file does not exist
	planned    []byte // the text of that file, if it is not written yet

	Robot        string // the name of the account, without Harbor's prefix
	PasswordFile string // for its secret
	SecretsDir   string // for that secret, and that of the webhooks
	Webhook      string // the address at which Harbor reaches the agent

	PullAccounts  []PullAccount // each gets a robot
	FollowPrivate bool          // the agent gets the right to make projects private

	DryRun bool // change nothing, and return what would change
	Write  bool // set the missing lines in the configuration
	Remove bool // delete the account, the webhooks and their secrets

	// Site makes Remove delete the account and the webhooks of another site, whose machine is gone.
	Site string

	// Waiting tells the user why the command takes long. It may be nil.
	Waiting func(why string)

	// Env looks up the variables in the configuration.
	Env func(name string) (string, bool)
	// FindService returns what runs the agent that has its configuration in a directory, or nil if it is unknown.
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

// Setup is one run.
type Setup struct {
	opts    Options
	agent   agent            // what the agent uses now
	want    target           // what it should use
	systemd *service.Systemd // nil: something else runs the agent

	harbor Harbor
	prefix string // of the names of robot accounts
	pulls  pulls
	doc    view.HarborSetup
}

// target is what the agent's configuration should say after the setup.
type target struct {
	url, caFile            string
	username, passwordFile string
	// hook is the address of the webhooks, or "" if the agent needs none.
	hook, hookSecretFile string
	// listen is http.listen, or "" if it stays as it is.
	listen string
}

// New reads the agent's configuration, and checks the options. It does not need Harbor yet.
func New(o Options) (*Setup, error) {
	if err := o.checkSite(); err != nil {
		return nil, err
	}

	a, err := readAgent(o.ConfigFile, o.planned, o.Env)
	if err != nil {
		return nil, err
	}
	url, err := harborURL(o.URL, a)
	if err != nil {
		return nil, err
	}
	agentURL, _ := harbor.CleanURL(a.config.Registry.URL) // an embedded registry has none
	a.here = agentURL == url

	s := &Setup{opts: o, agent: a}
	if s.agent.configured() {
		s.systemd = o.FindService(filepath.Dir(s.agent.file))
	} else if o.NeedConfig || o.Write {
		return nil, &advice.Problem{
			What: s.agent.file + " does not exist",
			Hint: "Name the agent's configuration with --config. " +
				"Without --config and --write, the command prints what to set elsewhere.",
		}
	}
	if o.FollowPrivate && s.agent.configured() && s.agent.config.Headquarters() {
		return nil, &advice.Problem{
			What:  "--follow-private is for a Harbor below headquarters",
			Usage: true,
			Hint:  "fanout never changes which projects are private at headquarters. Leave the flag out here.",
		}
	}
	if s.want, err = targetOf(o, url, s.agent); err != nil {
		return nil, err
	}
	if o.Site != "" && o.Site != s.agent.config.Site {
		// The account, the address and the files of the agent on this machine must stay.
		s.agent = agent{file: s.agent.file, config: &config.Config{Site: o.Site}}
		s.want = target{url: url, caFile: s.want.caFile}
		s.systemd = nil
	}
	s.doc = view.HarborSetup{
		SchemaVersion: view.SchemaVersion,
		DryRun:        o.DryRun,
		Deleted:       o.Remove,
		Config:        s.agent.file,
		ConfigMissing: !s.agent.configured(),
	}
	if s.systemd != nil {
		s.doc.Restart = "systemctl restart " + service.Name
	}
	if s.want.hook != "" {
		s.doc.Webhook = &view.HarborWebhook{
			URL:        s.want.hook,
			SecretFile: s.want.hookSecretFile,
			Projects:   []view.HarborProject{},
		}
	}
	return s, nil
}

// harborURL returns the address that the user has given, or else that of the agent's Harbor.
func harborURL(given string, a agent) (string, error) {
	if given == "" && a.config.Registry.Type != registry.TypeHarbor {
		return "", wrongUsage("--url is missing, and "+a.file+" names no Harbor", "Set it, as in: --url https://harbor.example.com")
	}

	url, err := harbor.CleanURL(cmp.Or(given, a.config.Registry.URL))
	if err != nil {
		return "", wrongUsage(err.Error(), "")
	}
	return url, nil
}

func (o Options) checkSite() error {
	switch {
	case o.Site == "":
	case !o.Remove:
		return &advice.Problem{
			What:  "--site needs --remove",
			Hint:  "To set up another site, run the command on its machine.",
			Usage: true,
		}
	case !config.ValidSite(o.Site):
		return &advice.Problem{
			What:  fmt.Sprintf("--site %q is not the name of a site", o.Site),
			Hint:  "Write it without its group, such as hq-a.",
			Usage: true,
		}
	}
	return nil
}

// targetOf completes the options from the agent's configuration.
func targetOf(o Options, url string, a agent) (t target, err error) {
	have := a.config
	dir := filepath.Dir(a.file)
	password := have.Registry.PasswordFile
	hookSecret := have.Webhook.SecretFile
	if o.SecretsDir != "" {
		dir = o.SecretsDir
		password = ""
		hookSecret = ""
	}
	t = target{
		url:            url,
		caFile:         cmp.Or(o.CAFile, have.Registry.CAFile),
		hook:           o.Webhook,
		passwordFile:   cmp.Or(o.PasswordFile, password, filepath.Join(dir, "registry-password")),
		hookSecretFile: cmp.Or(hookSecret, filepath.Join(dir, "webhook-secret")),
	}
	if a.configured() && have.Headquarters() {
		t.hook = cmp.Or(t.hook, have.Webhook.URL)
		if t.hook == "" {
			t.hook = hookAddress(have, url)
			t.listen = hookListen(have, t.hook)
		}
		if t.hook == "" && !o.Remove {
			return t, &advice.Problem{
				What:  "Harbor can't reach this agent at " + have.Fabric.Advertise,
				Hint:  "Set --webhook to an address that it can reach.",
				Usage: true,
			}
		}
	}
	if t.hook != "" && !strings.HasSuffix(t.hook, harbor.HookPath) {
		return t, &advice.Problem{
			What:  "--webhook " + t.hook + " is not an address for Harbor's webhooks",
			Hint:  "Write http://HOST:PORT" + harbor.HookPath + ".",
			Usage: true,
		}
	}
	return t, files.Abs(&t.passwordFile, &t.caFile, &t.hookSecretFile)
}

// URL returns the address of the Harbor.
func (s *Setup) URL() string { return s.want.url }

// CAFile returns the authority that a client for this Harbor must trust, or "" for those of the system.
func (s *Setup) CAFile() string { return s.want.caFile }

// Run carries out the setup. Once the account is done, it returns a document even with an error: the user needs
// the settings that it lists. fabric is nil if the agent has never run.
func (s *Setup) Run(ctx context.Context, h Harbor, fabric Fabric) (doc *view.HarborSetup, err error) {
	s.harbor = h
	if s.prefix, err = h.RobotPrefix(ctx); err != nil {
		return nil, err
	}
	if s.opts.Remove {
		return s.remove(ctx)
	}
	if err := s.readPulls(ctx, fabric); err != nil {
		return nil, err
	}
	x, err := s.setUpAccount(ctx)
	if err != nil {
		return nil, err
	}
	pullsErr := s.setUpPulls(ctx)
	s.wakeAgent(x)
	s.setUpProjects(ctx)
	if err = s.connectAgent(ctx); pullsErr != nil {
		err = errors.Join(pullsErr, err)
	}
	s.doc.Settings = describe(s.want.missing(s.agent.config))
	return s.result(), err
}

// result returns the document, and sets Changed if it lists a change. Steps that it does not list set that themselves.
func (s *Setup) result() *view.HarborSetup {
	doc := &s.doc
	changes := []string{doc.Account.Change, doc.Account.PasswordChange}
	if doc.Webhook != nil {
		changes = append(changes, doc.Webhook.SecretChange)
		for _, p := range doc.Webhook.Projects {
			changes = append(changes, p.Change)
		}
	}
	for _, robot := range doc.PullAccounts {
		changes = append(changes, robot.Change)
	}
	listed := slices.ContainsFunc(changes, func(change string) bool { return change != "" && change != unchanged })
	wouldWrite := s.opts.DryRun && s.opts.Write && doc.Settings != ""
	if listed || doc.Written || wouldWrite {
		doc.Changed = true
	}
	return doc
}

// connectAgent does what follows the account: the webhooks, the agent's files and its configuration.
func (s *Setup) connectAgent(ctx context.Context) (err error) {
	var projects []harbor.Project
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
	failed, err := s.setUpWebhooks(ctx, projects, hook)
	if err != nil {
		return err
	}
	if s.opts.Write && !s.opts.DryRun {
		if err := s.writeConfig(s.want.missing(s.agent.config)); err != nil {
			return err
		}
	}
	return failed
}

// adoptFiles copies the files that the agent's service can't read.
func (s *Setup) adoptFiles(ctx context.Context) error {
	if s.systemd == nil || s.opts.DryRun {
		return nil
	}
	files := service.Login(&s.want.passwordFile, &s.want.caFile)
	if s.want.hook != "" {
		files = append(files, service.File{Path: &s.want.hookSecretFile, Name: "webhook-secret"})
	}
	notes, err := s.systemd.Adopt(ctx, filepath.Dir(s.agent.file), files)
	s.doc.Notes = append(s.doc.Notes, notes...)
	s.doc.Account.PasswordFile = s.want.passwordFile
	if s.want.hook != "" {
		s.doc.Webhook.SecretFile = s.want.hookSecretFile
	}
	return err
}

func (s *Setup) note(format string, args ...any) {
	s.doc.Notes = append(s.doc.Notes, fmt.Sprintf(format, args...))
}
