package embedded

import (
	"bytes"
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
	// maxRenewAfter is the upper limit of usage.renewAfter. It must be well below the grace period of Reclaim,
	// the collection for a disk that is short of space.
	maxRenewAfter = time.Second
	// clockSlack is how far the modification times that the file system sets may lag behind the clock.
	clockSlack = 100 * time.Millisecond
)

// usage records when each object in the registry's storage was last used, so that the garbage collector can
// run while the registry serves. An object is a blob, or a repository's link file for a blob or a manifest.
// The time of its last use is the modification time of its file, and to "renew" an object means to set that
// time to now. Since the times are in the storage, they survive a restart, and apply to every registry that
// serves the same storage.
//
// An object is renewed before the registry processes a request that relies on it. Such a request checks
// whether the object exists, mounts it, uploads it again, or refers to it in a manifest. The manifest from
// which a tag moves away is renewed as well.
//
// The invariant is that an object has been renewed before a client learns that it exists. The collector moves
// an object aside before it checks the time again. So either the collector sees the new time and restores the
// object, or the request finds nothing.
type usage struct {
	env *env.Env // may be nil
	// root is the top directory of the storage, .../docker/registry/v2.
	root string
	// renewAfter is the minimum age at which a modification time is renewed. A newer time is left as it is, which
	// saves a write. renewAfter is a small part of the grace period, so the object is still protected.
	renewAfter time.Duration
	// leftOut returns the entries of an index that a repository need not have.
	leftOut func(index []byte) map[string]bool
	// pushes tracks what the unfinished pushes of clients have uploaded or asked for, so that Reclaim spares
	// it.
	pushes pushTracker

	mu sync.Mutex
	// runningWrites contains the start time of each running write request, by an ID that trackWrite assigns.
	runningWrites map[uint64]time.Time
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

// trackWrite records that a write request is running, until the caller calls done.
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

// cutoff returns the time before which an object must have been last used in order to be removed. Normally
// that is the beginning of the grace period. If a running write started earlier, the cutoff is the start of
// that write, because the write may rely on objects that it has checked but not yet referenced.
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

// renewOnUse wraps a handler, and renews the objects on which a request relies before the handler processes
// it. It also refuses an index whose entries are missing.
func (u *usage) renewOnUse(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut || r.Method == http.MethodPost || r.Method == http.MethodDelete {
			done := u.trackWrite()
			defer done()
		}

		err := u.renewForRequest(r)
		var missing missingEntriesError
		switch {
		case err == nil:
			next.ServeHTTP(w, r)
		case !isPush(r) && files.IsDiskError(err):
			// The disk can't be written, but a pull is served anyway.
			next.ServeHTTP(w, r)
		case errors.As(err, &missing):
			missing.writeResponse(w)
		default:
			// Without the renewal, a response could promise an object that the collector is removing.
			http.Error(w, "recording the use of content: "+err.Error(), http.StatusServiceUnavailable)
		}
	})
}

// uploadID matches the ID of an upload session of the distribution registry.
var uploadID = regexp.MustCompile(`^[a-f0-9-]{36}$`)

// renewForRequest renews the objects on which a request relies.
func (u *usage) renewForRequest(r *http.Request) error {
	path, ok := strings.CutPrefix(r.URL.Path, "/v2/")
	if !ok {
		return nil
	}

	// A repository name may contain slashes, so the path is read from its end. The paths are:
	//
	//	REPO/manifests/REFERENCE
	//	REPO/blobs/uploads/ID
	//	REPO/blobs/DIGEST
	slash := strings.LastIndexByte(path, '/')
	if slash < 0 {
		return nil
	}
	dir := path[:slash]
	last := path[slash+1:]

	if repo, ok := strings.CutSuffix(dir, "/manifests"); ok && oci.ValidRepository(repo) {
		return u.renewForManifest(r, repo, last)
	}
	if repo, ok := strings.CutSuffix(dir, "/blobs/uploads"); ok && oci.ValidRepository(repo) {
		return u.renewForUpload(r, repo, last)
	}
	if repo, ok := strings.CutSuffix(dir, "/blobs"); ok && oci.ValidRepository(repo) {
		return u.renewForBlob(r, repo, last)
	}
	return nil
}

// renewForBlob renews the objects for a request to a blob.
func (u *usage) renewForBlob(r *http.Request, repo, digest string) error {
	if !oci.IsSupportedDigest(digest) || r.Method == http.MethodDelete {
		return nil
	}
	// A pushing client asks with HEAD, and does not upload a blob that the registry already has. So the blob may
	// be a part of its push.
	if r.Method == http.MethodHead {
		u.recordPushPart(r, repo, digest)
	}
	return u.renewBlob(repo, digest)
}

// recordPushPart records that the push of a client outside this process may rely on some content, so that
// Reclaim does not remove it.
func (u *usage) recordPushPart(r *http.Request, repo, digest string) {
	if !isInProcess(r.Context()) {
		u.pushes.record(repo, digest, isPush(r))
	}
}

// renewForManifest renews the objects for a request to a manifest. reference is a tag or a digest.
func (u *usage) renewForManifest(r *http.Request, repo, reference string) error {
	switch {
	case r.Method == http.MethodPut:
		return errors.Join(
			u.renewRepository(repo),
			u.renewOldTarget(repo, reference),
			u.prepareManifestPut(r, repo, reference),
		)
	case r.Method == http.MethodDelete:
		return u.renewOldTarget(repo, reference)
	case oci.ValidDigest(reference):
		return u.renewManifest(repo, reference)
	}
	return nil
}

// renewOldTarget renews the manifest of a tag that is about to be moved or deleted, so that the grace period
// starts now. It also records that manifest as a previous image of the tag. It does nothing if tag is a
// digest.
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

// prepareManifestPut renews a manifest that is being put, and all content to which it refers. It also updates
// the tracked parts of the push, and returns a missingEntriesError for an index whose entries are missing. The
// body of r can be read again afterwards.
func (u *usage) prepareManifestPut(r *http.Request, repo, reference string) error {
	content, err := peekManifest(r)
	if err != nil {
		return err
	}

	// The distribution registry refuses a manifest that is too large or invalid, so there is nothing to renew.
	if len(content) > oci.MaxManifestBytes {
		return nil
	}
	refs, err := parseReferences(content)
	if err != nil {
		return nil
	}

	u.healBeforePut(repo, content, refs.all)
	digest := oci.DigestOf(content)
	if err := u.renewWithContent(repo, digest, refs.all); err != nil {
		return err
	}

	// The manifest now protects its content, so stop tracking that content as parts of a push. A manifest that
	// is put by digest is itself such a part, until a tag or an index refers to it.
	u.pushes.forget(repo, refs.all...)
	if oci.ValidTag(reference) {
		u.pushes.forget(repo, digest)
	} else {
		u.recordPushPart(r, repo, digest)
	}

	// Check the entries of an index only after they were renewed, so that the collector cannot remove them
	// after the check.
	optional := u.leftOut(content)
	entries := slices.DeleteFunc(refs.indexEntries, func(d string) bool { return optional[d] })
	return u.checkIndex(repo, entries)
}

// renewWithContent renews a manifest, and the content to which it refers.
func (u *usage) renewWithContent(repo, manifest string, referenced []string) error {
	errs := []error{u.renewManifest(repo, manifest)}
	// A digest may belong to a blob or to a manifest. Renewing a file that does not exist has no effect.
	for _, d := range referenced {
		errs = append(errs, u.renewBlob(repo, d), u.renewManifest(repo, d))
	}
	return errors.Join(errs...)
}

// peekManifest returns the body of r, which can be read again afterwards. Of a body that is too large for a
// manifest, it returns one byte more than oci.MaxManifestBytes.
func peekManifest(r *http.Request) ([]byte, error) {
	content, err := io.ReadAll(io.LimitReader(r.Body, oci.MaxManifestBytes+1))
	if err != nil {
		return nil, fmt.Errorf("reading a manifest: %w", err)
	}
	r.Body = &replayedBody{Reader: io.MultiReader(bytes.NewReader(content), r.Body), Closer: r.Body}
	return content, nil
}

// replayedBody is a request body that returns the bytes that were already read, and then the rest.
type replayedBody struct {
	io.Reader
	io.Closer
}

// renewForUpload renews the objects for a request that starts or completes an upload, or mounts a blob. id is
// the ID of the upload session, if the request has one.
func (u *usage) renewForUpload(r *http.Request, repo, id string) error {
	if r.Method != http.MethodPut && r.Method != http.MethodPost {
		return nil
	}

	errs := []error{u.renewRepository(repo)}
	if uploadID.MatchString(id) {
		// Renew the upload's file, because the blob keeps that file's time when the upload is completed.
		errs = append(errs, u.renew(filepath.Join(u.repositoryPath(repo), "_uploads", id, "data")))
	}

	query := r.URL.Query()
	if d := query.Get("digest"); oci.IsSupportedDigest(d) {
		u.recordPushPart(r, repo, d)
		errs = append(errs, u.renewBlob(repo, d))
	}

	mountedDigest := query.Get("mount")
	sourceRepo := query.Get("from")
	if oci.IsSupportedDigest(mountedDigest) && oci.ValidRepository(sourceRepo) {
		u.recordPushPart(r, repo, mountedDigest)
		errs = append(errs, u.renewBlob(sourceRepo, mountedDigest), u.renewBlob(repo, mountedDigest))
	}
	return errors.Join(errs...)
}

// renewBlob renews a blob and then a repository's link to it, so that a link is never newer than its target.
func (u *usage) renewBlob(repo, digest string) error {
	if !digests.IsSHA512(digest) {
		return u.renewStored(repo, digest)
	}

	// For a SHA-512 digest, the link (a "long link") contains the SHA-256 digest under which the blob is
	// stored. An unresolved link lacks that digest, and is repaired from the link of another repository.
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

// renewStored is like renewBlob, for the SHA-256 digest under which a blob is stored.
func (u *usage) renewStored(repo, digest string) error {
	return errors.Join(u.renew(filepath.Join(u.blobPath(digest), dataFile)),
		u.renew(filepath.Join(u.layerPath(repo, digest), linkFile)))
}

// renewManifest renews the content of a manifest, and then a repository's link to it.
func (u *usage) renewManifest(repo, digest string) error {
	return errors.Join(u.renew(filepath.Join(u.blobPath(digest), dataFile)),
		u.renew(filepath.Join(u.revisionPath(repo, digest), linkFile)))
}

// renewRepository prevents an empty repository from being removed while something is written to it.
func (u *usage) renewRepository(repo string) error { return u.renew(u.repositoryPath(repo)) }

// renew sets the modification time of a file to now, unless it was set less than renewAfter ago. It is no
// error if the file does not exist.
func (u *usage) renew(path string) error {
	now := time.Now()
	if fi, err := os.Stat(path); err == nil {
		age := now.Sub(fi.ModTime())
		isInFuture := fi.ModTime().After(now)
		if age < u.renewAfter && !isInFuture {
			return nil
		}
	}

	keepAccessTime := time.Time{}
	err := os.Chtimes(path, keepAccessTime, now)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
