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

// setUpHookSecret returns the secret that Harbor sends with each webhook. It keeps a secret that is already in
// use, because the agents at the webhook's address accept no other one.
//
// It reads two files, which are usually the same:
//   - agentFile is the file that the configuration names now.
//   - wantedFile is the file that the configuration should name after the setup. If wantedFile is missing or
//     empty, the secret is stored there. If it has a different secret, that is an error.
func (s *Setup) setUpHookSecret(ctx context.Context, projects []harbor.Project) (string, error) {
	wantedFile := readSecret(s.want.hookSecretFile)
	if wantedFile.err != nil {
		return "", wantedFile.err
	}

	var agentFile secretFile
	if path := s.agent.config.Webhook.SecretFile; path != "" {
		agentFile = readSecret(path)
	}
	// A file that this user may not read does not stop the setup, since Harbor may have the secret, too.
	if agentFile.err != nil && !errors.Is(agentFile.err, fs.ErrPermission) {
		return "", agentFile.err
	}

	// If no file has the secret, or the agent's file can't be read, prefer the secret of the existing webhooks
	// in Harbor. Create a new secret only if none is found.
	secret := cmp.Or(agentFile.text, wantedFile.text)
	if secret == "" || agentFile.err != nil {
		inHarbor, err := s.harbor.WebhookSecret(ctx, projects, s.want.hookURL)
		if err != nil {
			return "", err
		}
		secret = cmp.Or(inHarbor, secret, rand.Text())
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

// setUpWebhooks gives each project the webhook. A failure in one project does not stop the others, and the
// first such failure is returned as firstFailure. err is only set if ctx has ended.
func (s *Setup) setUpWebhooks(ctx context.Context, projects []harbor.Project, hook harbor.Webhook) (firstFailure, err error) {
	for _, p := range projects {
		change, err := s.harbor.EnsureWebhook(ctx, p, hook, s.opts.DryRun)
		result := view.HarborProject{Project: p.Name, Change: string(change)}
		if err != nil {
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			result.Error = err.Error()
			firstFailure = cmp.Or(firstFailure, webhookError(p, err))
		}
		s.report.Webhook.Projects = append(s.report.Webhook.Projects, result)
	}

	if isLoopbackURL(hook.Address) {
		s.note("Warning: if Harbor runs in containers, it can't reach %s, and pushes wait for the next sweep. "+
			"Set --webhook to an address of this machine that it can reach.", hook.Address)
	}
	return firstFailure, nil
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

	// If http.hosts applies to webhooks, the agent refuses all other DNS names, so use the first listed name.
	names := cfg.HTTP.Hosts.List()
	restrictsNames := len(names) > 0 && !cfg.HTTP.HostsOnlyForPage
	isDNSName := net.ParseIP(host) == nil && !isLoopbackHost(host)
	if restrictsNames && isDNSName {
		host = names[0]
	}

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

// reachableHost returns listenHost, unless that is a wildcard or loopback. Then it returns the host of advertise,
// at which other agents reach the agent. A Harbor on this machine also needs that host, as it runs in containers.
func reachableHost(listenHost, advertise string) string {
	isWildcard := listenHost == "" || net.ParseIP(listenHost).IsUnspecified()
	if !isWildcard && !isLoopbackHost(listenHost) {
		return listenHost
	}

	host, _, _ := net.SplitHostPort(advertise)
	return host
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
