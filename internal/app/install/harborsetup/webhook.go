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
	return harbor.Webhook{Name: harbor.WebhookName(s.agent.config.Site), Address: s.want.hook}
}

// setUpHookSecret returns the secret of the webhooks, and stores it. A secret that is in use stays: the agent
// refuses any other, and so do the other agents that Harbor reaches at the same address.
func (s *Setup) setUpHookSecret(ctx context.Context, projects []harbor.Project) (string, error) {
	file := readSecret(s.want.hookSecretFile)
	if file.err != nil {
		return "", file.err
	}
	var agents secretFile
	if path := s.agent.config.Webhook.SecretFile; path != "" {
		agents = readSecret(path)
	}
	if agents.err != nil && !errors.Is(agents.err, fs.ErrPermission) {
		return "", agents.err
	}
	used := cmp.Or(agents.text, file.text)
	if used == "" || agents.err != nil {
		inHarbor, err := s.harbor.WebhookSecret(ctx, projects, s.want.hook)
		if err != nil {
			return "", err
		}
		used = cmp.Or(inHarbor, used, rand.Text())
	}
	s.doc.Webhook.SecretChange = string(createdIf(file.text == ""))
	switch {
	case file.text == "" && !s.opts.DryRun:
		return used, s.writeSecret(file.path, used)
	case file.text != "" && file.text != used:
		return "", &advice.Problem{
			What: file.path + " is not the secret of the webhooks that the agent accepts",
			Hint: "Choose another directory with --secrets-dir, or remove this file if nothing needs it.",
		}
	}
	return used, nil
}

// setUpWebhooks gives each project the webhook. A failure does not stop the others; it returns the first one.
func (s *Setup) setUpWebhooks(ctx context.Context, projects []harbor.Project, hook harbor.Webhook) (failed, err error) {
	for _, p := range projects {
		change, err := s.harbor.EnsureWebhook(ctx, p, hook, s.opts.DryRun)
		done := view.HarborProject{Project: p.Name, Change: string(change)}
		if err != nil {
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			done.Error = err.Error()
			failed = cmp.Or(failed, webhookProblem(p, err))
		}
		s.doc.Webhook.Projects = append(s.doc.Webhook.Projects, done)
	}
	if localURL(hook.Address) {
		s.note("Warning: if Harbor runs in containers, it can't reach %s, and pushes wait for the next sweep. "+
			"Set --webhook to an address of this machine that it can reach.", hook.Address)
	}
	return failed, nil
}

func webhookProblem(p harbor.Project, err error) error {
	hint := "Run the command again: it continues where something is missing."
	if harborrights.RefusesAddress(err) {
		hint = "If Harbor refuses private addresses, " + harborrights.AllowWebhooksAdvice + ". Then run the command again. " +
			"Until then, the agent finds a push only with 'fanoutctl publish' or its next sweep."
	}
	return &advice.Problem{What: "project " + p.Name + ": " + err.Error(), Hint: hint}
}

// hookAddress returns the address at which Harbor probably reaches an agent: the one at which other agents do.
// That is also true for a Harbor on this machine, because it runs in containers. If the agent has only a loopback
// address, it returns that for a Harbor on this machine, and "" for another one.
func hookAddress(cfg *config.Config, harborURL string) string {
	listen, port, _ := net.SplitHostPort(cfg.HTTP.Listen)
	host := listen
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() || localHost(host) {
		host, _, _ = net.SplitHostPort(cfg.Fabric.Advertise)
	}
	if names := cfg.HTTP.Hosts.List(); len(names) > 0 && !cfg.HTTP.HostsOnlyForPage &&
		net.ParseIP(host) == nil && !localHost(host) {
		host = names[0] // the agent answers under no other name
	}
	if localHost(host) {
		if !localURL(harborURL) {
			return ""
		}
		if localHost(listen) {
			host = listen
		}
	}
	scheme := "http"
	if cfg.HTTP.TLS.Cert != "" {
		scheme = "https"
	}
	return scheme + "://" + net.JoinHostPort(host, port) + harbor.HookPath
}

// hookListen returns the value of http.listen with which the agent can be reached at an address.
func hookListen(cfg *config.Config, hook string) string {
	if host, port, _ := net.SplitHostPort(cfg.HTTP.Listen); localHost(host) && !localURL(hook) {
		return net.JoinHostPort("0.0.0.0", port)
	}
	return cfg.HTTP.Listen
}

// localHost reports whether a host is a loopback address or its name.
func localHost(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

func localURL(address string) bool {
	u, err := url.Parse(address)
	return err == nil && localHost(u.Hostname())
}
