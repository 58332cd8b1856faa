package local

import (
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// longSubjects is the set of repositories in which a referrer names its subject by a SHA-512 ("long") digest.
// A referrer is a manifest, such as a signature, that refers to another manifest, its subject.
//
// Looking for referrers by SHA-512 costs another request for each manifest, so the agent does it only in these
// repositories. The set is saved in the store.
type longSubjects struct {
	mu sync.Mutex
	// repos is nil until the set has been loaded from the store.
	repos map[string]bool
}

// longSubjectKeys is the prefix of the keys in the store for repositories with long subjects.
const longSubjectKeys = "long-subjects/"

// NoteSubject is called with the digest by which a manifest in a repository names its subject. If that is a
// SHA-512 digest, NoteSubject adds the repository to longSubjects.
func (r *Registry) NoteSubject(repo, subject string) {
	if !digests.IsSHA512(subject) || r.hasLongSubjects(repo) {
		return
	}

	r.subjects.mu.Lock()
	defer r.subjects.mu.Unlock()
	if isLoaded := r.subjects.repos != nil; isLoaded {
		r.subjects.repos[repo] = true
	}
	if err := r.Store.PutValue(longSubjectKeys+repo, []byte{1}); err != nil {
		r.Logger.Warn("a repository with SHA-512 subjects was not stored", "repository", repo, "error", err)
	}
}

// hasLongSubjects reports whether a manifest in a repository names its subject by SHA-512.
func (r *Registry) hasLongSubjects(repo string) bool {
	r.subjects.mu.Lock()
	defer r.subjects.mu.Unlock()

	if r.subjects.repos == nil {
		known, err := r.Store.Values(longSubjectKeys)
		if err != nil {
			r.Logger.Warn("the repositories with SHA-512 subjects were not read", "error", err)
			return false // the next call tries again
		}

		r.subjects.repos = map[string]bool{}
		for k := range known {
			r.subjects.repos[strings.TrimPrefix(k, longSubjectKeys)] = true
		}
	}

	return r.subjects.repos[repo]
}

// SubjectNames returns the digests by which referrers may name the given manifests: their usual digests and,
// in a repository with long subjects, also their SHA-512 digests. The content of the manifests must be in the
// store.
func (r *Registry) SubjectNames(repo string, manifests []registry.Manifest) ([]string, error) {
	hasLongSubjects := r.hasLongSubjects(repo)
	var names []string
	for _, m := range manifests {
		names = append(names, m.Digest)
		if !hasLongSubjects {
			continue
		}

		cached, err := r.Store.Manifest(m.Digest)
		// A manifest of a platform that this site does not subscribe to is listed only by its digest.
		isOtherPlatform := m.MediaType == ""
		if isOtherPlatform && errors.Is(err, store.ErrNotFound) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("find referrers of %s: %w", m.Digest, err)
		}

		longDigest, _ := digests.SHA512Names(cached.Content)
		names = append(names, longDigest)
	}
	return names, nil
}
