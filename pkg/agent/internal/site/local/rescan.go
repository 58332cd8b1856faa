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

// A Harbor project that scans on push starts a new scan a moment after each put of a manifest. If the project also
// prevents vulnerable images, it refuses all tags of that image until the scan has succeeded. So a pull that works right
// after a put proves nothing there.

const (
	// maxScanDelay is how long Harbor may take to start that scan.
	maxScanDelay = 3 * time.Second
	// pullRulesTTL is how long the rules of a project are remembered, so that a backlog does not ask for them for each tag.
	pullRulesTTL = 10 * time.Second
)

// rescans remembers the puts whose scans may not have started yet. The zero value is ready to use.
type rescans struct {
	mu           sync.Mutex
	putTimes     map[string]time.Time // by repository and digest
	safeProjects map[string]time.Time // when each project was found not to refuse an image after a put
}

// PutManifest puts a manifest by its digest or under a tag, and notes that for AwaitRescan.
func (r *Registry) PutManifest(ctx context.Context, repo, reference string, m registry.Manifest) error {
	defer r.notePut(repo, m.Digest)()
	return r.Client.PutManifest(ctx, repo, reference, m)
}

// MoveTag is PutManifest for a tag that was just seen not to have the manifest.
func (r *Registry) MoveTag(ctx context.Context, repo, tag string, m registry.Manifest) error {
	defer r.notePut(repo, m.Digest)()
	return registry.MoveTag(ctx, r.Client, repo, tag, m)
}

// notePut notes the start of a put, since another worker may see the tag before the answer arrives. The result notes its end.
func (r *Registry) notePut(repo, digest string) (ended func()) {
	note := func() {
		if !r.HasNoPullRules() {
			r.rescans.note(&r.rescans.putTimes, repo+"@"+digest, maxScanDelay)
		}
	}
	note()
	return note
}

// AwaitRescan waits until Harbor has had time to start the scan of a recently put image. It reports whether it has
// waited. If so, the registry must be asked again whether it serves the image.
func (r *Registry) AwaitRescan(ctx context.Context, repo, digest string) bool {
	s := &r.rescans
	project, _, _ := strings.Cut(r.Store.Name(repo), "/")
	s.mu.Lock()
	putAt := s.putTimes[repo+"@"+digest]
	foundSafeAt := s.safeProjects[project]
	s.mu.Unlock()
	if time.Since(putAt) >= maxScanDelay || time.Since(foundSafeAt) < pullRulesTTL {
		return false
	}
	rules, err := r.PullRules(ctx, repo)
	if mayRefuse := rules.Scanned && rules.ScanOnPush || IsTemporary(err); !mayRefuse {
		s.note(&s.safeProjects, project, pullRulesTTL)
		return false
	}
	wait.Sleep(ctx, maxScanDelay-time.Since(putAt))
	return true
}

// note stores the current time in one of the maps, and drops the entries that are older than keep.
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
