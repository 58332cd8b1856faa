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
	putTimes map[string]time.Time
	// safeProjects has, by project, the time at which its rules were found not to refuse an image after a put.
	safeProjects map[string]time.Time
}

// PutManifest puts a manifest by its digest or under a tag, and records the time for AwaitRescan.
func (r *Registry) PutManifest(ctx context.Context, repo, reference string, m registry.Manifest) error {
	ended := r.notePut(repo, m.Digest)
	defer ended()
	return r.Client.PutManifest(ctx, repo, reference, m)
}

// MoveTag is like PutManifest. Use it if the caller has just seen that the tag does not point to the manifest.
func (r *Registry) MoveTag(ctx context.Context, repo, tag string, m registry.Manifest) error {
	ended := r.notePut(repo, m.Digest)
	defer ended()
	return registry.MoveTag(ctx, r.Client, repo, tag, m)
}

// notePut records the start of a put, and returns a function that records its end. The start matters because
// another worker may see the tag before the response to the put arrives.
func (r *Registry) notePut(repo, digest string) (ended func()) {
	note := func() {
		if !r.HasNoPullRules() {
			r.rescans.note(&r.rescans.putTimes, repo+"@"+digest, maxScanDelay)
		}
	}
	note()
	return note
}

// AwaitRescan waits until Harbor has had time to start the scan of a recently put image. If it has waited, the caller
// must ask the registry again whether it serves the image.
func (r *Registry) AwaitRescan(ctx context.Context, repo, digest string) (hasWaited bool) {
	project, _, _ := strings.Cut(r.Store.Name(repo), "/")

	r.rescans.mu.Lock()
	putAt := r.rescans.putTimes[repo+"@"+digest]
	foundSafeAt := r.rescans.safeProjects[project]
	r.rescans.mu.Unlock()
	if time.Since(putAt) >= maxScanDelay || time.Since(foundSafeAt) < pullRulesTTL {
		return false
	}

	// Skip the wait if the project does not refuse images after a put. If the rules can't be read just now,
	// wait to be safe.
	rules, err := r.PullRules(ctx, repo)
	refusesAfterPut := rules.Scanned && rules.ScanOnPush
	if !refusesAfterPut && !IsTemporary(err) {
		r.rescans.note(&r.rescans.safeProjects, project, pullRulesTTL)
		return false
	}

	wait.Sleep(ctx, maxScanDelay-time.Since(putAt))
	return true
}

// note stores the current time under a key in one of the two maps of s. It also removes the entries of that
// map that are older than keep.
func (s *rescans) note(times *map[string]time.Time, key string, keep time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if *times == nil {
		*times = map[string]time.Time{}
	}

	now := time.Now()
	maps.DeleteFunc(*times, func(_ string, at time.Time) bool { return now.Sub(at) >= keep })
	(*times)[key] = now
}
