package harbortest

import "time"

type repository struct {
	id        int
	created   time.Time
	updated   time.Time
	pushed    bool // a manifest was uploaded; before that Harbor does not list the repository
	blobs     map[string][]byte
	manifests map[string]manifest
	tags      map[string]string
	pushTimes map[string]time.Time // by tag
	labels    map[string][]string  // by digest
}

// putTag moves a tag. Putting the digest that it shows does not renew its push time.
func (r *repository) putTag(tag, digest string, now time.Time) {
	if r.tags[tag] != digest {
		r.tags[tag], r.pushTimes[tag] = digest, now
	}
}

type manifest struct {
	mediaType string
	content   []byte
	pushed    time.Time
}

// Tag returns the digest of a tag, or "" if it doesn't exist.
func (h *Harbor) Tag(repo, tag string) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r := h.repos[repo]; r != nil {
		return r.tags[tag]
	}
	return ""
}

// Tags returns the digests of all tags, by REPOSITORY:TAG.
func (h *Harbor) Tags() map[string]string {
	h.mu.Lock()
	defer h.mu.Unlock()
	tags := map[string]string{}
	for name, r := range h.repos {
		for tag, digest := range r.tags {
			tags[name+":"+tag] = digest
		}
	}
	return tags
}

// RemoveRepositories removes all content and all uploads. Projects and accounts stay.
func (h *Harbor) RemoveRepositories() {
	h.mu.Lock()
	defer h.mu.Unlock()
	clear(h.repos)
	clear(h.uploads)
}

// Content returns the bytes of a manifest or blob.
func (h *Harbor) Content(repo, digest string) ([]byte, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.repos[repo]
	if r == nil {
		return nil, false
	}
	if m, ok := r.manifests[digest]; ok {
		return m.content, true
	}
	b, ok := r.blobs[digest]
	return b, ok
}

// PutManifest puts a manifest under a tag without a request, like another client whose webhook is lost. It
// returns the digest.
func (h *Harbor) PutManifest(repo, tag, mediaType string, content []byte) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	r, digest := h.repo(repo), digestOf(content)
	r.pushed, r.manifests[digest] = true, manifest{mediaType: mediaType, content: content, pushed: h.cfg.now()}
	if tag != "" {
		r.putTag(tag, digest, h.cfg.now())
	}
	h.touch(repo)
	return digest
}

// SetTag moves a tag without a request, like another client. An empty digest deletes it.
func (h *Harbor) SetTag(repo, tag, digest string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.repo(repo).putTag(tag, digest, h.cfg.now())
	if digest == "" {
		delete(h.repo(repo).tags, tag)
	}
	h.touch(repo)
}

// RemoveManifest removes a manifest and its tags.
func (h *Harbor) RemoveManifest(repo, digest string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.repo(repo)
	delete(r.manifests, digest)
	for tag, d := range r.tags {
		if d == digest {
			delete(r.tags, tag)
		}
	}
	h.touch(repo)
}

// RemoveBlob removes a blob that may still be needed, like a faulty garbage collection.
func (h *Harbor) RemoveBlob(repo, digest string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r := h.repos[repo]; r != nil {
		delete(r.blobs, digest)
	}
}
