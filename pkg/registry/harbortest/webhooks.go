package harbortest

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// HookPolicy is a webhook of a project.
type HookPolicy struct {
	ID          int64        `json:"id"`
	Name        string       `json:"name"`
	Description string       `json:"description"`
	Enabled     bool         `json:"enabled"`
	EventTypes  []string     `json:"event_types"`
	Targets     []HookTarget `json:"targets"`
}

// HookTarget is where a webhook goes.
type HookTarget struct {
	Type           string `json:"type"`
	Address        string `json:"address"`
	AuthHeader     string `json:"auth_header"`
	SkipCertVerify bool   `json:"skip_cert_verify"`
	PayloadFormat  string `json:"payload_format"`
}

// Webhooks returns the webhooks of a project.
func (h *Harbor) Webhooks(project string) []HookPolicy {
	h.hooks.mu.Lock()
	defer h.hooks.mu.Unlock()
	return slices.Clone(h.hooks.policies[project])
}

// SetWebhooks replaces the webhooks of a project.
func (h *Harbor) SetWebhooks(project string, policies ...HookPolicy) {
	h.hooks.mu.Lock()
	defer h.hooks.mu.Unlock()
	h.hooks.policies[project] = policies
}

// projectID returns the number of a project. h.mu is held.
func (h *Harbor) projectID(name string) int64 {
	if h.projectIDs[name] == 0 {
		h.projectIDs[name] = int64(len(h.projectIDs) + 1)
	}
	return h.projectIDs[name]
}

// listProjects lists all projects. Without a login, Harbor lists the public ones.
func (h *Harbor) listProjects(w http.ResponseWriter, r *http.Request, known bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var out []map[string]any
	for _, name := range slices.Sorted(maps.Keys(h.projects)) {
		if known {
			out = append(out, h.describeProject(name))
		}
	}
	writePage(w, r, out)
}

// describeProject returns a project as the API shows it. h.mu is held.
func (h *Harbor) describeProject(name string) map[string]any {
	metadata := map[string]string{"public": "false"}
	maps.Copy(metadata, h.projects[name].Metadata)
	if h.retention[name] != "" {
		metadata["retention_id"] = fmt.Sprint(h.projectID(name))
	}
	out := map[string]any{"name": name, "project_id": h.projectID(name), "metadata": metadata}
	if h.projects[name].Proxy {
		out["registry_id"] = 1
	}
	return out
}

// serveWebhooks serves projects/ID/webhook/policies.
func (h *Harbor) serveWebhooks(w http.ResponseWriter, r *http.Request, parts []string, known bool) {
	project := ""
	h.mu.Lock()
	for name := range h.projects {
		if fmt.Sprint(h.projectID(name)) == parts[1] || name == parts[1] {
			project = name
		}
	}
	jobTime := h.knobs.WebhookJobTime
	may := h.knobs.WebhookRight || h.administrates(r)
	h.mu.Unlock()
	switch {
	case !known || !may:
		forbid(w, known)
		return
	case project == "":
		fail(w, http.StatusNotFound, "NOT_FOUND", "project "+parts[1]+" not found")
		return
	}
	h.hooks.mu.Lock()
	defer h.hooks.mu.Unlock()
	policies := h.hooks.policies[project]
	if r.Method == http.MethodGet {
		writePage(w, r, policies)
		return
	}
	if r.Method == http.MethodDelete {
		h.hooks.deletePolicy(w, project, parts[len(parts)-1], jobTime)
		return
	}
	in, ok := readHook(w, r)
	if !ok {
		return
	}
	same := slices.IndexFunc(policies, func(p HookPolicy) bool { return p.Name == in.Name })
	switch {
	case r.Method == http.MethodPut && len(parts) == 5:
		id, _ := strconv.ParseInt(parts[4], 10, 64)
		i := slices.IndexFunc(policies, func(p HookPolicy) bool { return p.ID == id })
		if i < 0 {
			fail(w, http.StatusNotFound, "NOT_FOUND", "notificationPolicy "+parts[4]+" not found")
			return
		}
		in.ID = id
		policies[i] = in
	case same >= 0:
		fail(w, http.StatusConflict, "CONFLICT", "notification policy named "+in.Name+" already exists")
	default:
		in.ID = int64(len(policies) + 1)
		h.hooks.policies[project] = append(policies, in)
		w.WriteHeader(http.StatusCreated)
	}
}

// deletePolicy deletes a webhook, unless it has had an event within jobTime. h.mu is held.
func (h *hooks) deletePolicy(w http.ResponseWriter, project, id string, jobTime time.Duration) {
	policies := h.policies[project]
	i := slices.IndexFunc(policies, func(p HookPolicy) bool { return fmt.Sprint(p.ID) == id })
	if i < 0 {
		return
	}

	lastJob := h.lastJobs[policyKey{project, policies[i].Name}]
	if time.Since(lastJob) < jobTime {
		fail(w, http.StatusPreconditionFailed, "PRECONDITION", "the webhook has executions that are not finished")
		return
	}
	h.policies[project] = slices.Delete(slices.Clone(policies), i, i+1)
}

// readHook reads a webhook from a request, and refuses what Harbor refuses.
func readHook(w http.ResponseWriter, r *http.Request) (in HookPolicy, ok bool) {
	body, err := readBody(r, 64<<10)
	problem := ""
	switch {
	case err != nil || json.Unmarshal(body, &in) != nil:
		problem = "not a webhook"
	case len(in.EventTypes) == 0:
		problem = "empty event type"
	case len(in.Targets) == 0:
		problem = "empty notification target with policy " + in.Name
	}
	for i, t := range in.Targets {
		if u, err := url.ParseRequestURI(t.Address); err != nil || !strings.HasPrefix(u.Scheme, "http") {
			problem = "invalid address " + t.Address
		}
		if t.Type != "http" {
			problem = "unsupported target type " + t.Type + " with policy " + in.Name
		}
		if t.PayloadFormat == "" {
			in.Targets[i].PayloadFormat = "Default"
		}
	}
	if problem != "" {
		fail(w, http.StatusBadRequest, "BAD_REQUEST", problem)
	}
	return in, problem == ""
}
