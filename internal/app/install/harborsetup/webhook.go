package harborsetup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"net"
	"net/url"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// webhook returns the site's webhook, without its secret.
func (s *Setup) webhook() harbor.Webhook {
	return harbor.Webhook{Name: harbor.WebhookName(s.agent.config.Site), Address: s.want.hookURL}
}

// setUpHookSecret returns the secret that Harbor sends with each webhook, and stores it in the file that the
// configuration should name after the setup. It returns an error if that file already has a different secret.
func (s *Setup) setUpHookSecret(ctx context.Context, projects []harbor.Project) (string, error) {
	wantedFile := readSecret(s.want.hookSecretFile)
	if wantedFile.err != nil {
		return "", wantedFile.err
	}
	secret, err := s.chooseHookSecret(ctx, projects, wantedFile)
	if err != nil {
		return "", err
	}

	isMissing := wantedFile.text == ""
	s.report.Webhook.SecretChange = string(createdIf(isMissing))
	if isMissing {
		if s.opts.DryRun {
			return secret, nil
		}
		return secret, s.writeSecret(wantedFile.path, secret)
	}

	if wantedFile.text != secret {
		return "", &advice.Error{
			What: wantedFile.path + " is not the secret of the webhooks that the agent accepts",
			Hint: "Choose another directory with --secrets-dir, or remove this file if nothing needs it.",
		}
	}
	return secret, nil
}

// chooseHookSecret returns the secret that is already in use, because the agents at the webhook's address accept
// no other one. It creates a secret only if neither a file nor Harbor has one.
func (s *Setup) chooseHookSecret(ctx context.Context, projects []harbor.Project, wantedFile secretFile) (string, error) {
	// agentFile is the file that the configuration names now. It is usually the same as wantedFile.
	var agentFile secretFile
	if path := s.agent.config.Webhook.SecretFile; path != "" {
		agentFile = readSecret(path)
	}
	inFiles := cmp.Or(agentFile.text, wantedFile.text)

	switch {
	case errors.Is(agentFile.err, fs.ErrPermission):
		// This user may not read the agent's secret, but the existing webhooks in Harbor may have it, too.
	case agentFile.err != nil:
		return "", agentFile.err
	case inFiles != "":
		return inFiles, nil
	}

	inHarbor, err := s.harbor.WebhookSecret(ctx, projects, s.want.hookURL)
	if err != nil {
		return "", err
	}
	return cmp.Or(inHarbor, inFiles, rand.Text()), nil
}

// setUpWebhooks gives each project the webhook. A failure in one project does not stop the others, and the
// first such failure is returned as projectErr. If ctx ends, setUpWebhooks stops, and returns only ctxErr.
func (s *Setup) setUpWebhooks(ctx context.Context, projects []harbor.Project, hook harbor.Webhook) (projectErr, ctxErr error) {
	for _, p := range projects {
		change, err := s.harbor.EnsureWebhook(ctx, p, hook, s.opts.DryRun)
		result := view.HarborProject{Project: p.Name, Change: string(change)}
		if err != nil {
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			result.Error = err.Error()
			if projectErr == nil {
				projectErr = webhookError(p, err)
			}
		}
		s.report.Webhook.Projects = append(s.report.Webhook.Projects, result)
	}

	if isLoopbackURL(hook.Address) {
		s.note("Warning: if Harbor runs in containers, it can't reach %s, and pushes wait for the next sweep. "+
			"Set --webhook to an address of this machine that it can reach.", hook.Address)
	}
	return projectErr, nil
}

// webhookError returns the error for a webhook that could not be set up in a project, with a hint for the
// user.
func webhookError(p harbor.Project, err error) error {
	hint := "Run the command again: it continues where something is missing."
	if harborrights.RefusesAddress(err) {
		hint = "If Harbor refuses private addresses, " + harborrights.AllowWebhooksAdvice + ". Then run the command again. " +
			"Until then, the agent finds a push only with 'fanoutctl publish' or its next sweep."
	}
	return &advice.Error{What: "project " + p.Name + ": " + err.Error(), Hint: hint}
}

// hookAddress returns the URL at which Harbor probably reaches the agent. It returns "" if the agent has only a
// loopback address, and Harbor is on another machine.
func hookAddress(cfg *config.Config, harborURL string) string {
	listenHost, port, _ := net.SplitHostPort(cfg.HTTP.Listen)
	host := reachableHost(listenHost, cfg.Fabric.Advertise)
	host = acceptedHost(cfg, host)

	if isLoopbackHost(host) {
		if !isLoopbackURL(harborURL) {
			return ""
		}
		// Harbor is on this machine. Use the loopback address on which the agent really listens.
		if isLoopbackHost(listenHost) {
			host = listenHost
		}
	}

	scheme := "http"
	if cfg.HTTP.TLS.Cert != "" {
		scheme = "https"
	}
	return scheme + "://" + net.JoinHostPort(host, port) + harbor.HookPath
}

// reachableHost returns the host at which Harbor can connect to an agent that listens on listenHost. A wildcard
// names no host, and even a Harbor on this machine can't reach loopback from its containers. In both cases, the
// result is the host of advertise, the address at which other agents reach the agent.
func reachableHost(listenHost, advertise string) string {
	isWildcard := listenHost == "" || net.ParseIP(listenHost).IsUnspecified()
	if !isWildcard && !isLoopbackHost(listenHost) {
		return listenHost
	}

	host, _, _ := net.SplitHostPort(advertise)
	return host
}

// acceptedHost returns a host under which the agent accepts webhooks. If http.hosts restricts the DNS names under
// which the agent answers, a DNS name is replaced by the first one in that list.
func acceptedHost(cfg *config.Config, host string) string {
	listed := cfg.HTTP.Hosts.List()
	if len(listed) == 0 || cfg.HTTP.HostsOnlyForPage {
		return host // webhooks may use any name
	}
	if net.ParseIP(host) != nil || isLoopbackHost(host) {
		return host // IP addresses and localhost are always accepted
	}
	return listed[0]
}

// listenValueForHook returns the value that http.listen needs, so that the agent can be reached at the URL hook.
func listenValueForHook(cfg *config.Config, hook string) string {
	host, port, _ := net.SplitHostPort(cfg.HTTP.Listen)
	if isLoopbackHost(host) && !isLoopbackURL(hook) {
		return net.JoinHostPort("0.0.0.0", port)
	}
	return cfg.HTTP.Listen
}

// isLoopbackHost reports whether a host is a loopback address or "localhost".
func isLoopbackHost(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

// isLoopbackURL reports whether the host of a URL is a loopback address or "localhost".
func isLoopbackURL(address string) bool {
	u, err := url.Parse(address)
	return err == nil && isLoopbackHost(u.Hostname())
}
