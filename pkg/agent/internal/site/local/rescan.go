package local

import (
	"context"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
)

// A Harbor project that scans on push starts a new scan shortly after each put of a manifest. If the project
// also prevents vulnerable images from being pulled, it refuses all tags of that image until the scan has
// succeeded. So a successful pull right after a put does not prove that the image can be pulled. This file
// lets the agent wait until the scan has started.

const (
	// maxScanDelay is how long Harbor may take to start the scan after a put.
	maxScanDelay = 3 * time.Second
	// pullRulesTTL is how long the agent remembers that a project's rules don't cause such refusals. It saves
	// a request for each tag of a backlog.
	pullRulesTTL = 10 * time.Second
)

// rescans remembers the puts whose scans may not have started yet. The zero value is ready to use.
type rescans struct {
	mu sync.Mutex
	// putTimes has the time of each recent put, by "repository@digest".
	putTimes recentTimes
	// safeProjects has, by project, the time at which its rules were found not to refuse an image after a put.
	safeProjects recentTimes
}

// PutManifest puts a manifest by its digest or under a tag, and records the time for AwaitRescan.
func (r *Registry) PutManifest(ctx context.Context, repo, reference string, m registry.Manifest) error {
	r.notePut(repo, m.Digest)
	defer r.notePut(repo, m.Digest)
	return r.Client.PutManifest(ctx, repo, reference, m)
}

// MoveTag is like PutManifest. Use it if the caller has just seen that the tag does not point to the manifest.
func (r *Registry) MoveTag(ctx context.Context, repo, tag string, m registry.Manifest) error {
	r.notePut(repo, m.Digest)
	defer r.notePut(repo, m.Digest)
	return registry.MoveTag(ctx, r.Client, repo, tag, m)
}

// notePut records the current time as that of a put. It is called both before and after the request, because
// another worker may see the tag before the response arrives.
func (r *Registry) notePut(repo, digest string) {
	if r.HasNoPullRules() {
		return
	}
	r.rescans.mu.Lock()
	defer r.rescans.mu.Unlock()
	r.rescans.putTimes.note(repo+"@"+digest, maxScanDelay)
}

// noteSafeProject records that the rules of a project don't refuse an image after a put.
func (r *Registry) noteSafeProject(project string) {
	r.rescans.mu.Lock()
	defer r.rescans.mu.Unlock()
	r.rescans.safeProjects.note(project, pullRulesTTL)
}

// AwaitRescan waits until Harbor has had time to start the scan of a recently put image. If it has waited, the caller
// must ask the registry again whether it serves the image.
func (r *Registry) AwaitRescan(ctx context.Context, repo, digest string) (hasWaited bool) {
	project, _, _ := strings.Cut(r.Store.Name(repo), "/")

	r.rescans.mu.Lock()
	putAt := r.rescans.putTimes.byKey[repo+"@"+digest]
	foundSafeAt := r.rescans.safeProjects.byKey[project]
	r.rescans.mu.Unlock()

	if time.Since(putAt) >= maxScanDelay {
		return false // there was no recent put
	}
	if time.Since(foundSafeAt) < pullRulesTTL {
		return false // the project is known to be safe
	}

	// Skip the wait if the project does not refuse images after a put. If the rules can't be read just now,
	// wait to be safe.
	rules, err := r.PullRules(ctx, repo)
	refusesAfterPut := rules.Scanned && rules.ScanOnPush
	if !refusesAfterPut && !IsTemporary(err) {
		r.noteSafeProject(project)
		return false
	}

	wait.Sleep(ctx, maxScanDelay-time.Since(putAt))
	return true
}

// recentTimes has the time at which each key was last noted. The zero value is ready to use.
type recentTimes struct {
	byKey map[string]time.Time
}

// note stores the current time under a key. It also removes the entries that are older than keep.
func (t *recentTimes) note(key string, keep time.Duration) {
	if t.byKey == nil {
		t.byKey = map[string]time.Time{}
	}

	now := time.Now()
	maps.DeleteFunc(t.byKey, func(_ string, at time.Time) bool { return now.Sub(at) >= keep })
	t.byKey[key] = now
}
