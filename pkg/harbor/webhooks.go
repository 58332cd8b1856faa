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
//
// Harbor has webhooks for each project, and its API calls them policies. Each site that wants the events of a
// project has its own webhook there, which is named after the site, as in fanout-hq-a.
const HookPath = "/hooks/harbor"

// pushEvent is the type of Harbor's event for a push.
const pushEvent = "PUSH_ARTIFACT"

// hookEvents are the types of events that Harbor must report to an agent.
var hookEvents = []string{pushEvent, "DELETE_ARTIFACT"}

// Webhook describes a webhook with which Harbor reports pushes and deletions to an agent.
type Webhook struct {
	// Name is the name of the webhook in Harbor. An existing webhook with another name and the same address
	// counts as the same webhook.
	Name string
	// Address is the URL at which Harbor reaches the agent.
	Address string
	// Secret is the value that Harbor sends in the Authorization header. It is empty if there is no secret.
	Secret string
}

// Change describes what an operation did to an object in Harbor or, in a dry run, what it would do.
type Change string

// These are the values of Change.
const (
	Unchanged Change = "unchanged"
	Created   Change = "created"
	Updated   Change = "updated"
	Removed   Change = "removed"
)

// hookPolicy is a webhook as Harbor's API represents it.
type hookPolicy struct {
	ID          int64        `json:"id,omitempty"`
	Name        string       `json:"name"`
	Description string       `json:"description"`
	Enabled     bool         `json:"enabled"`
	EventTypes  []string     `json:"event_types"`
	Targets     []hookTarget `json:"targets"`
}

// hookTarget is an address to which a hookPolicy sends its events.
type hookTarget struct {
	Type           string `json:"type"`
	Address        string `json:"address"`
	AuthHeader     string `json:"auth_header"`
	SkipCertVerify bool   `json:"skip_cert_verify"`
	PayloadFormat  string `json:"payload_format,omitempty"`
}

// hookPolicies lists the webhooks of a project.
func (c *Client) hookPolicies(ctx context.Context, p Project) ([]hookPolicy, error) {
	return collect(list[hookPolicy](ctx, c, hooksPath(p), nil))
}

func hooksPath(p Project) string { return fmt.Sprintf("/projects/%d/webhook/policies", p.ID) }

// EnsureWebhook creates the webhook in a project, or corrects it if it exists. If dryRun is true, it changes
// nothing, and returns what it would do.
func (c *Client) EnsureWebhook(ctx context.Context, p Project, w Webhook, dryRun bool) (Change, error) {
	policies, err := c.hookPolicies(ctx, p)
	if err != nil {
		return "", err
	}

	policy, exists := findPolicy(policies, w)
	if !exists {
		if dryRun {
			return Created, nil
		}
		return Created, c.createHook(ctx, p, w)
	}

	if changed := policy.applyWebhook(w); !changed {
		return Unchanged, nil
	}
	if dryRun {
		return Updated, nil
	}
	_, err = c.call(ctx, http.MethodPut, fmt.Sprintf("%s/%d", hooksPath(p), policy.ID), policy, nil)
	return Updated, err
}

// findPolicy returns the policy that can serve as the webhook w. It prefers a policy with w's address.
func findPolicy(policies []hookPolicy, w Webhook) (_ hookPolicy, found bool) {
	for _, h := range policies {
		if h.targetIndex(w.Address) >= 0 {
			return h, true
		}
	}

	// The agent's address may have changed, so look for the name.
	for _, h := range policies {
		if h.Name == w.Name {
			return h, true
		}
	}
	return hookPolicy{}, false
}

// maxProjectsForSecret is how many projects WebhookSecret searches. A few are enough, since a setup gives the
// webhook to all projects.
const maxProjectsForSecret = 10

// WebhookSecret returns the secret of an existing webhook to address in the given projects, or "" if it finds
// none. All agents that Harbor reaches at one address must use the same secret.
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

// RemoveWebhook removes the webhook that EnsureWebhook created in a project, and leaves the webhooks of other
// sites. If dryRun is true, it changes nothing, and returns what it would do. Harbor refuses the removal with
// status 412 while the webhook has unfinished jobs.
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

// DisableWebhook disables the webhooks that RemoveWebhook would remove, so that Harbor starts no more jobs for
// them.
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

// ownPolicies returns the policies of a project that belong to w, and so may be removed or disabled.
func (c *Client) ownPolicies(ctx context.Context, p Project, w Webhook) ([]hookPolicy, error) {
	policies, err := c.hookPolicies(ctx, p)
	if err != nil {
		return nil, err
	}

	var own []hookPolicy
	for _, h := range policies {
		if h.belongsTo(w) {
			own = append(own, h)
		}
	}
	return own, nil
}

// belongsTo reports whether the policy is w's own. That is stricter than the match in EnsureWebhook, which
// uses any policy with w's address: a policy that others use too must not be removed.
func (h *hookPolicy) belongsTo(w Webhook) bool {
	if h.Name == w.Name {
		return true
	}

	hasOnlyThisAddress := len(h.Targets) == 1 && h.targetIndex(w.Address) >= 0
	if !hasOnlyThisAddress {
		return false
	}
	if w.Name == WebhookName(noSite) {
		return true // w names no site, so the address alone decides.
	}

	// Several sites can share an address, so fanout-hq-a does not own fanout-hq-b.
	_, isNamedAfterOtherSite := h.site()
	return !isNamedAfterOtherSite
}

// site returns the site after which the policy is named: hq-a for fanout-hq-a.
func (h *hookPolicy) site() (site string, found bool) {
	return strings.CutPrefix(h.Name, WebhookName(noSite)+"-")
}

// createHook creates the webhook w in a project. If a webhook with that name exists already, createHook
// returns nil.
func (c *Client) createHook(ctx context.Context, p Project, w Webhook) error {
	h := hookPolicy{Name: w.Name, Description: "reports pushes to fanout"}
	h.applyWebhook(w)
	_, err := c.call(ctx, http.MethodPost, hooksPath(p), h, nil)

	var e *Error
	if errors.As(err, &e) && e.Status == http.StatusConflict {
		return nil // somebody else has just created it
	}
	return err
}

// targetIndex returns the index of the HTTP target with the given address, or -1 if there is none.
func (h *hookPolicy) targetIndex(address string) int {
	return slices.IndexFunc(h.Targets, func(t hookTarget) bool {
		return t.Type == "http" && strings.EqualFold(strings.TrimRight(t.Address, "/"), strings.TrimRight(address, "/"))
	})
}

// applyWebhook changes h where it differs from the desired webhook w, and reports whether it changed anything.
// If no target has w's address, it replaces all targets. It never changes the name.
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

// parallelChecks is how many projects WithoutWebhook checks at the same time.
const parallelChecks = 8

// WithoutWebhook returns the names of the given projects that do not report pushes to any agent.
func (c *Client) WithoutWebhook(ctx context.Context, projects []Project) ([]string, error) {
	hasWebhook := make([]bool, len(projects))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelChecks)
	for i, p := range projects {
		g.Go(func() error {
			policies, err := c.hookPolicies(ctx, p)
			hasWebhook[i] = slices.ContainsFunc(policies, func(h hookPolicy) bool { return h.reportsToAgent() })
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

// reportsToAgent reports whether the policy sends push events to an agent, which it recognizes by HookPath.
func (h hookPolicy) reportsToAgent() bool {
	if !h.Enabled || !slices.Contains(h.EventTypes, pushEvent) {
		return false
	}
	return slices.ContainsFunc(h.Targets, func(t hookTarget) bool {
		return strings.HasSuffix(strings.TrimRight(t.Address, "/"), HookPath)
	})
}

// noSite makes WebhookName return the name without a site, "fanout".
const noSite = ""

// WebhookName returns the name of the webhook that reports to the agent of a site: "fanout-SITE", or "fanout"
// if site is empty.
func WebhookName(site string) string { return strings.TrimSuffix("fanout-"+site, "-") }

// WebhookSites returns the sites after which the webhooks of a project are named: hq-a for fanout-hq-a.
func (c *Client) WebhookSites(ctx context.Context, p Project) (sites []string, err error) {
	policies, err := c.hookPolicies(ctx, p)
	for _, h := range policies {
		if site, found := h.site(); found {
			sites = append(sites, site)
		}
	}
	return sites, err
}
