package harbortest

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// hooks sends webhooks, each one once: to Config.HookURL, and as the projects say. Each receiver gets them in order, and
// one that is down delays no other.
type hooks struct {
	cfg    Config
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu       sync.Mutex
	queues   map[string]chan *hook   // by address
	policies map[string][]HookPolicy // by project
	lastJobs map[policyKey]time.Time // when each webhook got its last event
}

// policyKey identifies the webhook of a project.
type policyKey struct{ project, name string }

// hook is a webhook to send.
type hook struct {
	to    HookTarget
	cloud bool // in the format CloudEvents
	body  []byte
}

func newHooks(cfg Config) *hooks {
	h := &hooks{cfg: cfg, queues: map[string]chan *hook{}, policies: map[string][]HookPolicy{}}
	h.lastJobs = map[policyKey]time.Time{}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

func (h *hooks) stop() {
	h.cancel()
	h.wg.Wait()
}

// queueFor returns the queue of a receiver, and starts its sender.
func (h *hooks) queueFor(address string) chan<- *hook {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.queues[address] == nil {
		queue := make(chan *hook, 4096)
		h.queues[address] = queue
		h.wg.Go(func() { h.run(queue) })
	}
	return h.queues[address]
}

func (h *hooks) run(queue <-chan *hook) {
	client := &http.Client{Timeout: 5 * time.Second, Transport: h.cfg.HookTransport}
	if client.Transport == nil {
		client.Transport = &http.Transport{}
	}
	defer client.CloseIdleConnections()
	for {
		select {
		case <-h.ctx.Done():
			return
		case next := <-queue:
			req, err := http.NewRequestWithContext(h.ctx, http.MethodPost, next.to.Address, bytes.NewReader(next.body))
			if err != nil {
				continue
			}
			req.Header.Set("Content-Type", "application/json")
			if next.cloud {
				req.Header.Set("Content-Type", "application/cloudevents+json")
			}
			if next.to.AuthHeader != "" {
				req.Header.Set("Authorization", next.to.AuthHeader)
			}
			if resp, err := client.Do(req); err == nil {
				resp.Body.Close()
			}
		}
	}
}

func (h *hooks) send(kind, repo, tag, digest string) {
	for _, next := range h.targets(kind, repo) {
		body, err := json.Marshal(payload(next.cloud, kind, repo, tag, digest, h.cfg.now()))
		if err != nil {
			return
		}
		next.body = body
		select {
		case h.queueFor(next.to.Address) <- &next:
		default:
		}
	}
}

// targets returns where an event goes, and notes the jobs that it starts.
func (h *hooks) targets(kind, repo string) (out []hook) {
	if h.cfg.HookURL != "" {
		out = append(out, hook{to: HookTarget{Address: h.cfg.HookURL, AuthHeader: h.cfg.HookAuth}, cloud: h.cfg.CloudEvents})
	}
	project, _, _ := strings.Cut(repo, "/")
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, p := range h.policies[project] {
		for _, t := range p.Targets {
			if p.Enabled && slices.Contains(p.EventTypes, kind) {
				h.lastJobs[policyKey{project, p.Name}] = time.Now()
				out = append(out, hook{to: t, cloud: t.PayloadFormat == "CloudEvents"})
			}
		}
	}
	return out
}

func payload(cloud bool, kind, repo, tag, digest string, now time.Time) map[string]any {
	project, name, _ := strings.Cut(repo, "/")
	sep := ":"
	if strings.HasPrefix(tag, "sha256:") {
		sep = "@"
	}
	data := map[string]any{
		"repository": map[string]any{
			"date_created": now.Unix(), "name": name, "namespace": project, "repo_full_name": repo,
			"repo_type": "private",
		},
		"resources": []map[string]any{{"digest": digest, "tag": tag,
			"resource_url": "harbor.example/" + repo + sep + tag}},
	}
	if !cloud {
		return map[string]any{"type": kind, "occur_at": now.Unix(), "operator": "admin", "event_data": data}
	}
	types := map[string]string{
		"PUSH_ARTIFACT": "harbor.artifact.pushed", "DELETE_ARTIFACT": "harbor.artifact.deleted",
		"PULL_ARTIFACT": "harbor.artifact.pulled",
	}
	return map[string]any{
		"specversion": "1.0", "id": rand.Text(), "requestid": rand.Text(),
		"source": "/projects/2/webhook/policies/2", "type": types[kind],
		"time": now.UTC().Format(time.RFC3339), "datacontenttype": "application/json", "operator": "admin",
		"data": data,
	}
}
