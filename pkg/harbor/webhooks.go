package harbor

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
)

// HookPath is where an agent accepts Harbor's webhooks.
const HookPath = "/hooks/harbor"

// hookEvents are the changes that an agent needs to know.
var hookEvents = []string{"PUSH_ARTIFACT", "DELETE_ARTIFACT"}

// Webhook reports pushes and deletions to an agent.
type Webhook struct {
	// Name of the webhook in Harbor. One with another name and the same address is as good.
	Name string
	// Address that Harbor reaches.
	Address string
	// Secret is sent in the header Authorization; empty: none.
	Secret string
}

// Change is what was done to something, or would be done.
type Change string

// Changes.
const (
	Unchanged Change = "unchanged"
	Created   Change = "created"
	Updated   Change = "updated"
	Removed   Change = "removed"
)

type hookPolicy struct {
	ID          int64        `json:"id,omitempty"`
	Name        string       `json:"name"`
	Description string       `json:"description"`
	Enabled     bool         `json:"enabled"`
	EventTypes  []string     `json:"event_types"`
	Targets     []hookTarget `json:"targets"`
}

type hookTarget struct {
	Type           string `json:"type"`
	Address        string `json:"address"`
	AuthHeader     string `json:"auth_header"`
	SkipCertVerify bool   `json:"skip_cert_verify"`
	PayloadFormat  string `json:"payload_format,omitempty"`
}

func (c *Client) hookPolicies(ctx context.Context, p Project) ([]hookPolicy, error) {
	return collect(list[hookPolicy](ctx, c, hooksPath(p), nil))
}

func hooksPath(p Project) string { return fmt.Sprintf("/projects/%d/webhook/policies", p.ID) }

// EnsureWebhook gives a project a webhook, or corrects the one that it has. With dryRun it only returns what it
// would do.
func (c *Client) EnsureWebhook(ctx context.Context, p Project, w Webhook, dryRun bool) (Change, error) {
	policies, err := c.hookPolicies(ctx, p)
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(policies, func(policy hookPolicy) bool { return policy.targetIndex(w.Address) >= 0 })
	if i < 0 { // its address may have changed
		i = slices.IndexFunc(policies, func(policy hookPolicy) bool { return policy.Name == w.Name })
	}
	if i < 0 {
		if !dryRun {
			err = c.createHook(ctx, p, w)
		}
		return Created, err
	}
	policy := policies[i]
	if !policy.applyWebhook(w) {
		return Unchanged, nil
	}
	if !dryRun {
		_, err = c.call(ctx, http.MethodPut, fmt.Sprintf("%s/%d", hooksPath(p), policy.ID), policy, nil)
	}
	return Updated, err
}

// maxProjectsForSecret is in how many projects WebhookSecret looks. Setups give a webhook to all.
const maxProjectsForSecret = 10

// WebhookSecret returns the secret with which projects report to an address already; "": none does. Agents that Harbor
// reaches at one address must have the same.
func (c *Client) WebhookSecret(ctx context.Context, projects []Project, address string) (string, error) {
	for _, p := range projects[:min(len(projects), maxProjectsForSecret)] {
		policies, err := c.hookPolicies(ctx, p)
		if err != nil {
			return "", err
		}
		for _, h := range policies {
			if i := h.targetIndex(address); i >= 0 && h.Targets[i].AuthHeader != "" {
				return h.Targets[i].AuthHeader, nil
			}
		}
	}
	return "", nil
}

// RemoveWebhook removes the webhook of a project that EnsureWebhook created, but not that of another site. With dryRun it
// only returns what it would do. Harbor refuses that with status 412 while the webhook has unfinished jobs.
func (c *Client) RemoveWebhook(ctx context.Context, p Project, w Webhook, dryRun bool) (Change, error) {
	policies, err := c.ownPolicies(ctx, p, w)
	if err != nil {
		return "", err
	}
	if len(policies) == 0 {
		return Unchanged, nil
	}
	if dryRun {
		return Removed, nil
	}

	for _, h := range policies {
		_, err := c.call(ctx, http.MethodDelete, fmt.Sprintf("%s/%d", hooksPath(p), h.ID), nil, nil)
		if err != nil && !IsNotFound(err) {
			return "", err
		}
	}
	return Removed, nil
}

// DisableWebhook disables what RemoveWebhook would remove, so that Harbor starts no more jobs for it.
func (c *Client) DisableWebhook(ctx context.Context, p Project, w Webhook) (Change, error) {
	policies, err := c.ownPolicies(ctx, p, w)
	if err != nil {
		return "", err
	}

	change := Unchanged
	for _, h := range policies {
		if !h.Enabled {
			continue
		}
		h.Enabled = false
		_, err := c.call(ctx, http.MethodPut, fmt.Sprintf("%s/%d", hooksPath(p), h.ID), h, nil)
		if err != nil && !IsNotFound(err) {
			return "", err
		}
		change = Updated
	}
	return change, nil
}

// ownPolicies returns the policies of a project that have the name of a webhook, or that serve only its address and are
// not named after another site.
func (c *Client) ownPolicies(ctx context.Context, p Project, w Webhook) ([]hookPolicy, error) {
	policies, err := c.hookPolicies(ctx, p)
	if err != nil {
		return nil, err
	}

	var own []hookPolicy
	for _, h := range policies {
		onlyThisAddress := h.targetIndex(w.Address) >= 0 && len(h.Targets) == 1
		namedAfterSite := w.Name != WebhookName("") && strings.HasPrefix(h.Name, WebhookName("")+"-")
		if h.Name == w.Name || (onlyThisAddress && !namedAfterSite) {
			own = append(own, h)
		}
	}
	return own, nil
}

func (c *Client) createHook(ctx context.Context, p Project, w Webhook) error {
	h := hookPolicy{Name: w.Name, Description: "reports pushes to fanout"}
	h.applyWebhook(w)
	_, err := c.call(ctx, http.MethodPost, hooksPath(p), h, nil)
	if e := (*Error)(nil); errors.As(err, &e) && e.Status == http.StatusConflict {
		return nil // somebody else has just created it
	}
	return err
}

// targetIndex returns the index of the target with an address, or -1.
func (h *hookPolicy) targetIndex(address string) int {
	return slices.IndexFunc(h.Targets, func(t hookTarget) bool {
		return t.Type == "http" && strings.EqualFold(strings.TrimRight(t.Address, "/"), strings.TrimRight(address, "/"))
	})
}

// applyWebhook changes what differs from the desired webhook, and reports whether anything did.
func (h *hookPolicy) applyWebhook(w Webhook) (changed bool) {
	i := h.targetIndex(w.Address)
	if i < 0 {
		h.Targets = []hookTarget{{Type: "http", Address: w.Address, PayloadFormat: "Default"}}
		i = 0
		changed = true
	}
	if h.Targets[i].AuthHeader != w.Secret {
		h.Targets[i].AuthHeader = w.Secret
		changed = true
	}
	if !h.Enabled {
		h.Enabled = true
		changed = true
	}
	for _, e := range hookEvents {
		if !slices.Contains(h.EventTypes, e) {
			h.EventTypes = append(h.EventTypes, e)
			changed = true
		}
	}
	return changed
}

// parallelChecks is how many projects are checked at the same time.
const parallelChecks = 8

// WithoutWebhook returns the names of those projects that report pushes to no agent.
func (c *Client) WithoutWebhook(ctx context.Context, projects []Project) ([]string, error) {
	hasWebhook := make([]bool, len(projects))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelChecks)
	for i, p := range projects {
		g.Go(func() error {
			policies, err := c.hookPolicies(ctx, p)
			hasWebhook[i] = slices.ContainsFunc(policies, hookPolicy.reportsToAgent)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	var without []string
	for i, p := range projects {
		if !hasWebhook[i] {
			without = append(without, p.Name)
		}
	}
	return without, nil
}

// reportsToAgent reports whether pushes are sent to any agent.
func (h hookPolicy) reportsToAgent() bool {
	return h.Enabled && slices.Contains(h.EventTypes, hookEvents[0]) && slices.ContainsFunc(h.Targets, func(t hookTarget) bool {
		return strings.HasSuffix(strings.TrimRight(t.Address, "/"), HookPath)
	})
}

// WebhookName returns the name of the webhook to the agent of a site.
func WebhookName(site string) string { return strings.TrimSuffix("fanout-"+site, "-") }

// WebhookSites returns the sites after which the webhooks of a project are named.
func (c *Client) WebhookSites(ctx context.Context, p Project) (sites []string, err error) {
	policies, err := c.hookPolicies(ctx, p)
	for _, h := range policies {
		if site, found := strings.CutPrefix(h.Name, WebhookName("")+"-"); found {
			sites = append(sites, site)
		}
	}
	return sites, err
}
