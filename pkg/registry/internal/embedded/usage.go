package embedded

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

const (
	// maxRenewAfter is the maximum age of a time of use before the next use renews it. It must be well below the
	// grace period of Reclaim.
	maxRenewAfter = time.Second
	// clockSlack is how much the times that the file system sets may be behind the clock.
	clockSlack = 100 * time.Millisecond
)

// usage records in the storage of an embedded registry when each object was last used. It uses the
// modification times of blobs, and of the links of repositories to blobs and manifests. Before a request is
// processed that relies on an object, the object's time is renewed: requests that check whether it exists,
// mount it, upload it again, or name it in a manifest. The manifest that a tag moves away from is renewed as
// well. Since the times are in the storage, they survive the process and apply to every registry that serves
// the same storage.
//
// Invariant: before a client learns that an object exists, its time has been renewed. The collector moves an
// object out of its place before it checks the time again. So either it sees the new time and restores the
// object, or the request finds nothing.
type usage struct {
	env  *env.Env // may be nil
	root string   // .../docker/registry/v2
	// renewAfter is the age at which a time of use is renewed.
	renewAfter time.Duration
	// leftOut returns the digests in an index that a repository need not have.
	leftOut func(index []byte) map[string]bool
	pushes  pushTracker

	mu            sync.Mutex
	runningWrites map[uint64]time.Time // start times of the running write requests
	lastWriteID   uint64
}

func newUsage(root string, grace time.Duration) *usage {
	return &usage{
		root:          root,
		renewAfter:    min(grace/16, maxRenewAfter),
		runningWrites: map[uint64]time.Time{},
		leftOut:       func([]byte) map[string]bool { return nil },
	}
}

// trackWrite records a write request, until done is called.
func (u *usage) trackWrite() (done func()) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.lastWriteID++
	id := u.lastWriteID
	u.runningWrites[id] = time.Now()
	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		delete(u.runningWrites, id)
	}
}

// cutoff returns the time of last use before which objects may be removed: the grace period ago, and before
// the start of any running write, which may have checked objects that it has not named yet.
func (u *usage) cutoff(grace time.Duration) time.Time {
	u.mu.Lock()
	defer u.mu.Unlock()
	t := time.Now().Add(-grace)
	for _, began := range u.runningWrites {
		if began.Before(t) {
			t = began
		}
	}
	return t.Add(-clockSlack)
}

// renewOnUse wraps a handler: it renews the objects on which a request relies before the request is processed.
func (u *usage) renewOnUse(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut || r.Method == http.MethodPost || r.Method == http.MethodDelete {
			defer u.trackWrite()()
		}
		// A disk that can't be written must still serve pulls.
		if err := u.renewForRequest(r); err != nil && (isPush(r) || !files.IsDiskError(err)) {
			var missing missingEntriesError
			if errors.As(err, &missing) {
				missing.writeResponse(w)
				return
			}
			// Otherwise the response could promise an object that is being removed.
			http.Error(w, "recording the use of content: "+err.Error(), http.StatusServiceUnavailable)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// uploadID is the format of the distribution registry's upload sessions.
var uploadID = regexp.MustCompile(`^[a-f0-9-]{36}$`)

func (u *usage) renewForRequest(r *http.Request) error {
	path, ok := strings.CutPrefix(r.URL.Path, "/v2/")
	if !ok {
		return nil
	}
	parts := strings.Split(path, "/")
	n := len(parts)
	repo := func(tail int) string { return strings.Join(parts[:max(0, n-tail)], "/") }
	switch {
	case n >= 3 && parts[n-2] == "manifests" && oci.ValidRepository(repo(2)):
		return u.renewForManifest(r, repo(2), parts[n-1])
	case n >= 4 && parts[n-3] == "blobs" && parts[n-2] == "uploads" && oci.ValidRepository(repo(3)):
		return u.renewForUpload(r, repo(3), parts[n-1])
	case n >= 3 && parts[n-2] == "blobs" && oci.ValidRepository(repo(2)) && oci.KnownDigest(parts[n-1]) &&
		r.Method != http.MethodDelete:
		if r.Method == http.MethodHead { // a push leaves out what the registry has
			u.recordPushPart(r, repo(2), parts[n-1])
		}
		return u.renewBlob(repo(2), parts[n-1])
	}
	return nil
}

// recordPushPart notes content that a client's push may rely on.
func (u *usage) recordPushPart(r *http.Request, repo, digest string) {
	if !isInProcess(r.Context()) {
		u.pushes.record(repo, digest, isPush(r))
	}
}

func (u *usage) renewForManifest(r *http.Request, repo, reference string) error {
	switch {
	case r.Method == http.MethodPut:
		return errors.Join(u.renewRepository(repo), u.renewOldTarget(repo, reference), u.prepareManifestPut(r, repo, reference))
	case r.Method == http.MethodDelete:
		return u.renewOldTarget(repo, reference)
	case oci.ValidDigest(reference):
		return u.renewManifest(repo, reference)
	}
	return nil
}

// renewOldTarget renews the manifest of a tag that is about to be moved or deleted, so that the grace period
// starts now.
func (u *usage) renewOldTarget(repo, tag string) error {
	if !oci.ValidTag(tag) {
		return nil
	}
	target, err := readLink(filepath.Join(u.tagPath(repo, tag), currentLink))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(u.renewManifest(repo, target), u.recordPreviousTarget(repo, tag, target))
}

// prepareManifestPut renews a manifest that is being put, and everything that it names.
func (u *usage) prepareManifestPut(r *http.Request, repo, reference string) error {
	content, err := io.ReadAll(io.LimitReader(r.Body, oci.MaxManifestBytes+1))
	if err != nil {
		return fmt.Errorf("reading a manifest: %w", err)
	}
	r.Body = &replayedBody{io.MultiReader(bytes.NewReader(content), r.Body), r.Body}
	if len(content) > oci.MaxManifestBytes {
		return nil // it will be refused
	}
	refs, err := parseReferences(content)
	if err != nil {
		return nil // likewise
	}
	u.healBeforePut(repo, content, refs.all)
	errs := []error{u.renewManifest(repo, oci.DigestOf(content))}
	for _, d := range refs.all {
		errs = append(errs, u.renewBlob(repo, d), u.renewManifest(repo, d))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	u.pushes.forget(repo, refs.all...) // the manifest keeps them from now on
	if oci.ValidTag(reference) {
		u.pushes.forget(repo, oci.DigestOf(content))
	} else {
		u.recordPushPart(r, repo, oci.DigestOf(content))
	}
	optional := u.leftOut(content)
	entries := slices.DeleteFunc(refs.indexEntries, func(d string) bool { return optional[d] })
	return u.checkIndex(repo, entries) // after renewing what exists, so that it stays
}

type replayedBody struct {
	io.Reader
	io.Closer
}

func (u *usage) renewForUpload(r *http.Request, repo, id string) error {
	if r.Method != http.MethodPut && r.Method != http.MethodPost {
		return nil
	}
	errs := []error{u.renewRepository(repo)}
	if uploadID.MatchString(id) {
		// The blob keeps this time when it is moved to its place.
		errs = append(errs, u.renew(filepath.Join(u.repositoryPath(repo), "_uploads", id, "data")))
	}
	query := r.URL.Query()
	if d := query.Get("digest"); oci.KnownDigest(d) {
		u.recordPushPart(r, repo, d)
		errs = append(errs, u.renewBlob(repo, d))
	}
	if d, from := query.Get("mount"), query.Get("from"); oci.KnownDigest(d) && oci.ValidRepository(from) {
		u.recordPushPart(r, repo, d)
		errs = append(errs, u.renewBlob(from, d), u.renewBlob(repo, d))
	}
	return errors.Join(errs...)
}

// renewBlob renews a blob and then a repository's link to it, so that a link is never newer than its target.
func (u *usage) renewBlob(repo, digest string) error {
	if !digests.Long(digest) {
		return u.renewStored(repo, digest)
	}
	stored, err := u.readLongLink(repo, digest)
	if errors.Is(err, errUnresolved) {
		err = u.resolveLongLink(repo, digest) // this renews the blob and its links
		if errors.Is(err, errUnresolved) {
			return nil // the registry reports the blob as missing, and accepts it again
		}
		return err
	}
	if err != nil {
		return ignoreNotExist(err)
	}
	return errors.Join(u.renewStored(repo, stored), u.renew(filepath.Join(u.layerPath(repo, digest), linkFile)))
}

// renewStored is renewBlob for the digest under which a blob is stored.
func (u *usage) renewStored(repo, digest string) error {
	return errors.Join(u.renew(filepath.Join(u.blobPath(digest), dataFile)),
		u.renew(filepath.Join(u.layerPath(repo, digest), linkFile)))
}

func (u *usage) renewManifest(repo, digest string) error {
	return errors.Join(u.renew(filepath.Join(u.blobPath(digest), dataFile)),
		u.renew(filepath.Join(u.revisionPath(repo, digest), linkFile)))
}

// renewRepository prevents an empty repository from being removed while something is written to it.
func (u *usage) renewRepository(repo string) error { return u.renew(u.repositoryPath(repo)) }

// renew sets the time of an existing file.
func (u *usage) renew(path string) error {
	now := time.Now()
	if fi, err := os.Stat(path); err == nil && now.Sub(fi.ModTime()) < u.renewAfter && !fi.ModTime().After(now) {
		return nil
	}
	err := os.Chtimes(path, time.Time{}, now)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// The storage layout of the distribution registry, version 2.
const (
	linkFile    = "link"
	dataFile    = "data"
	currentLink = "current/link"

	repositoriesInDriver = "/docker/registry/v2/repositories/" // as a storage driver sees it
)

func (u *usage) repositoriesPath() string          { return filepath.Join(u.root, "repositories") }
func (u *usage) repositoryPath(repo string) string { return filepath.Join(u.repositoriesPath(), repo) }
func (u *usage) tagsPath(repo string) string {
	return filepath.Join(u.repositoryPath(repo), "_manifests", "tags")
}
func (u *usage) tagPath(repo, tag string) string { return filepath.Join(u.tagsPath(repo), tag) }
func (u *usage) revisionsPath(repo string) string {
	return filepath.Join(u.repositoryPath(repo), "_manifests", "revisions")
}
func (u *usage) revisionPath(repo, digest string) string {
	return filepath.Join(u.revisionsPath(repo), digestPath(digest))
}
func (u *usage) layersPath(repo string) string {
	return filepath.Join(u.repositoryPath(repo), "_layers")
}
func (u *usage) layerPath(repo, digest string) string {
	return filepath.Join(u.layersPath(repo), digestPath(digest))
}

func (u *usage) blobPath(digest string) string {
	algorithm, sum, _ := strings.Cut(digest, ":")
	return filepath.Join(u.root, "blobs", algorithm, sum[:min(2, len(sum))], sum)
}

func digestPath(digest string) string {
	return strings.Replace(digest, ":", string(filepath.Separator), 1)
}

// readLink returns the digest in a link file.
func readLink(path string) (string, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	d := strings.TrimSpace(string(b))
	if !anyDigest.MatchString(d) {
		return "", fmt.Errorf("%s contains %q, which is %w", path, oci.Clean(d), errBadLink)
	}
	return d, nil
}

// anyDigest is a digest of any algorithm. Its parts are safe in paths.
var anyDigest = regexp.MustCompile(`^[a-z0-9]+([+._-][a-z0-9]+)*:[a-f0-9]{32,}$`)

// references is what a manifest names.
type references struct {
	all          []string // blobs and manifests, without the subject
	indexEntries []string // of an index, without those that name URLs
	subject      string
	aliases      []string // other digests by which referrers may name the manifest
}

// parseReferences returns what a manifest of any kind names. It skips fields of a wrong type, since the distribution
// registry may ignore them.
func parseReferences(content []byte) (refs references, err error) {
	type target struct {
		Digest string   `json:"digest"`
		URLs   []string `json:"urls"`
	}
	var manifest struct {
		Config    target   `json:"config"`
		Subject   target   `json:"subject"`
		Layers    []target `json:"layers"`
		Blobs     []target `json:"blobs"`
		Manifests []target `json:"manifests"`
	}
	if err := json.Unmarshal(content, &manifest); err != nil && !errors.As(err, new(*json.UnmarshalTypeError)) {
		return refs, err
	}
	for _, list := range [][]target{{manifest.Config}, manifest.Layers, manifest.Blobs, manifest.Manifests} {
		for _, t := range list {
			if anyDigest.MatchString(t.Digest) {
				refs.all = append(refs.all, t.Digest)
			}
		}
	}
	for _, t := range manifest.Manifests {
		if anyDigest.MatchString(t.Digest) && len(t.URLs) == 0 {
			refs.indexEntries = append(refs.indexEntries, t.Digest)
		}
	}
	refs.subject = manifest.Subject.Digest
	return refs, nil
}
