package embedded

import (
	"errors"
	"net/http"
	"slices"

	"github.com/distribution/distribution/v3/registry/api/errcode"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

// A referrer is a manifest, such as a signature, that names another manifest as its subject. The only list of a
// subject's referrers is the index under its fallback tag, sha256-HEX. This file keeps that list current, and
// referrers_api.go serves it through the referrers API. pkg/registry/DESIGN.md has the reasons.

// mergedAnnotation marks a list that a client has put, and to which the registry has added entries. Its value is
// the digest of the client's list.
const mergedAnnotation = "io.fanout.referrers.merged-from"

// referrersHandler handles the requests that read or change a list of referrers.
type referrersHandler struct {
	*Registry
	next  http.Handler
	locks listLocks
}

// handleReferrers wraps a handler, and adds the referrers API to it. Clients in this process don't get the API.
// They add their referrers to the fallback tag themselves, many in one put.
func (e *Registry) handleReferrers(next http.Handler) http.Handler {
	return &referrersHandler{Registry: e, next: next, locks: listLocks{dir: e.cfg.Dir, log: e.log}}
}

func (h *referrersHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	repo, kind, reference := splitPath(r)
	_, isFallbackTag := oci.IsFallbackTag(reference)
	store := manifestStore{handler: h.heal(h.next), request: r, repo: repo}

	switch {
	case repo == "":
		h.next.ServeHTTP(w, r)
	case kind == "manifests" && isFallbackTag:
		h.serveFallbackTag(r, store, reference).sendTo(w)
	case isInProcess(r.Context()):
		h.next.ServeHTTP(w, r)
	case kind == "referrers":
		h.serveAPI(w, r, store, reference)
	case kind == "manifests" && r.Method == http.MethodPut:
		h.putManifest(r, store, reference).sendTo(w)
	case kind == "manifests" && r.Method == http.MethodDelete:
		h.deleteManifest(r, store, reference).sendTo(w)
	default:
		h.next.ServeHTTP(w, r)
	}
}

// putManifest stores the manifest that r puts. If it is a referrer, putManifest also lists it.
func (h *referrersHandler) putManifest(r *http.Request, store manifestStore, reference string) *bufferedResponse {
	m, ok := manifestIn(r)
	referrer := registry.ReferrerOf(m)
	isValidReference := reference == m.Digest || oci.ValidTag(reference)
	if !ok || !isValidReference || !oci.IsSupportedDigest(referrer.Subject) {
		return serveBuffered(h.next, r)
	}

	tag := oci.FallbackTag(referrer.Subject)
	unlock, err := h.locks.lockToWrite(r.Context(), store.repo, tag)
	if err != nil {
		return errorResponse(listError(err))
	}
	defer unlock()

	// The list is written first. After a crash it may then name a missing manifest, which the client pushes again.
	// In the other order, that client would find its manifest and skip the push, and nobody would list it.
	err = h.addToList(store, tag, referrer)
	if errors.Is(err, registry.ErrNoList) {
		// The tag has other content, which must stay. The response lacks OCI-Subject, so the client learns that.
		return serveBuffered(h.next, r)
	}
	if err != nil {
		return errorResponse(listError(err))
	}

	response := serveBuffered(h.next, r)
	if response.status != http.StatusCreated {
		h.pruneList(store, tag)
		return response
	}

	// The list now protects the referrer, so it is no longer a part of an unfinished push.
	h.collector.pushes.forget(store.repo, referrer.Digest)
	response.header.Set("OCI-Subject", referrer.Subject)
	return response
}

// deleteManifest deletes the manifest or the tag that r names. It also removes a deleted referrer from its list.
func (h *referrersHandler) deleteManifest(r *http.Request, store manifestStore, reference string) *bufferedResponse {
	if !oci.ValidDigest(reference) {
		return serveBuffered(h.next, r) // A referrer stays when one of its tags is deleted.
	}

	// A manifest that can't be read counts as having no subject. It can still be deleted.
	m, _ := store.get(reference)
	subject := registry.ReferrerOf(m).Subject
	if !oci.IsSupportedDigest(subject) {
		return serveBuffered(h.next, r)
	}

	tag := oci.FallbackTag(subject)
	unlock, err := h.locks.lockToWrite(r.Context(), store.repo, tag)
	if err != nil {
		return errorResponse(listError(err))
	}
	defer unlock()

	response := serveBuffered(h.next, r)
	h.pruneList(store, tag)
	return response
}

// serveFallbackTag answers a request for a fallback tag. It holds the tag's lock, so that no client sees the entry
// of a referrer that is still being stored.
func (h *referrersHandler) serveFallbackTag(r *http.Request, store manifestStore, tag string) *bufferedResponse {
	lock := h.locks.lockToRead
	if isPush(r) {
		lock = h.locks.lockToWrite
	}
	unlock, err := lock(r.Context(), store.repo, tag)
	if err != nil {
		return errorResponse(listError(err))
	}
	defer unlock()

	if r.Method == http.MethodPut {
		return h.putList(r, store, tag)
	}
	return serveBuffered(h.next, r)
}

// putList stores the list that a client puts under a fallback tag. That client may have read the tag before another
// one has pushed a referrer. So the referrers that it leaves out stay listed, as long as the repository has them.
func (h *referrersHandler) putList(r *http.Request, store manifestStore, tag string) *bufferedResponse {
	m, _ := manifestIn(r)
	list, err := registry.ParseFallbackIndex(m)
	if err != nil {
		return serveBuffered(h.next, r)
	}
	omitted := omittedReferrers(store, tag, list)

	// The client's own list is stored first, since the response must name it.
	response := serveBuffered(h.next, r)
	if response.status != http.StatusCreated || len(omitted) == 0 {
		return response
	}

	// ORAS deletes the list that it has replaced, and that would delete the tag if the merged list had the same
	// digest. The annotation makes the two differ.
	list.Add(omitted...)
	list.SetAnnotation(mergedAnnotation, m.Digest)
	if err := h.writeList(store, tag, list); err != nil {
		return errorResponse(listError(err))
	}
	return response
}

// omittedReferrers returns the stored referrers that a fallback tag lists now, and that its next list lacks. It skips
// whatever it can't read, because a put must be able to replace a damaged list.
func omittedReferrers(store manifestStore, tag string, next *registry.FallbackIndex) (omitted []registry.Referrer) {
	current, err := readList(store, tag)
	if err != nil {
		return nil
	}

	current.Remove(next.Digests())
	for _, entry := range current.Referrers() {
		m, err := store.get(entry.Digest)
		if err == nil && oci.FallbackTag(registry.ReferrerOf(m).Subject) == tag {
			omitted = append(omitted, entry)
		}
	}
	return omitted
}

// addToList adds a referrer to the list under a fallback tag. It writes the list even if that has the entry, since
// the garbage collection spares only a recent list whose subject has not arrived yet.
func (h *referrersHandler) addToList(store manifestStore, tag string, referrer registry.Referrer) error {
	list, err := readList(store, tag)
	if err != nil {
		return err
	}
	h.removeMissing(store.repo, list)
	list.Add(referrer)
	return h.writeList(store, tag, list)
}

// pruneList removes the entries of missing manifests from the list under a fallback tag, and deletes the tag if no
// entry remains. It only logs an error, because the API skips such entries, and the next change removes them.
func (h *referrersHandler) pruneList(store manifestStore, tag string) {
	list, err := readList(store, tag)
	if err != nil || !h.removeMissing(store.repo, list) {
		return
	}

	if len(list.Digests()) == 0 {
		err = store.deleteTag(tag)
	} else {
		err = h.writeList(store, tag, list)
	}
	if err != nil {
		h.log.Warn("a fallback tag still lists a missing referrer", "ref", store.repo+":"+tag, "error", err)
	}
}

// removeMissing removes the entries that the repository lacks from a list, and reports whether there were any.
func (h *referrersHandler) removeMissing(repo string, list *registry.FallbackIndex) (removed bool) {
	isStored := func(digest string) bool { return h.collector.hasManifest(repo, digest) }
	return list.Remove(slices.DeleteFunc(list.Digests(), isStored))
}

// readList returns the list under a fallback tag, which is empty if the tag does not exist. The error is
// registry.ErrNoList if the tag has other content.
func readList(store manifestStore, tag string) (*registry.FallbackIndex, error) {
	m, err := store.get(tag)
	if errors.Is(err, registry.ErrNotFound) {
		return registry.NewFallbackIndex(), nil
	}
	if err != nil {
		return nil, err
	}
	return registry.ParseFallbackIndex(m)
}

// writeList puts a list under a fallback tag.
func (h *referrersHandler) writeList(store manifestStore, tag string, list *registry.FallbackIndex) error {
	m, err := list.Manifest()
	if err != nil {
		return err
	}

	// A subrequest does not pass renewOnUse, so both lists must be protected from the collector here. The entries need
	// no renewal: the old list protects the earlier ones, and the client's request has renewed a new one.
	err = errors.Join(h.collector.renewOldTarget(store.repo, tag), h.collector.renewManifest(store.repo, m.Digest))
	if err != nil {
		return err
	}
	return store.put(tag, m)
}

// manifestIn returns the manifest that r puts. ok is false if its body is incomplete or too large, which the
// distribution registry then reports.
func manifestIn(r *http.Request) (_ registry.Manifest, ok bool) {
	content, err := peekManifest(r)
	if err != nil || len(content) > oci.MaxManifestBytes {
		return registry.Manifest{}, false
	}
	return registry.Manifest{MediaType: oci.MediaType(r.Header), Digest: oci.DigestOf(content), Content: content}, true
}

// listError returns the error for a client whose request has failed at a list of referrers.
func listError(err error) errcode.Error {
	if errors.Is(err, registry.ErrInvalid) {
		return errcode.ErrorCodeManifestInvalid.WithMessage(
			"the subject has too many referrers, so delete some of them: " + err.Error())
	}
	return errcode.ErrorCodeUnavailable.WithMessage("the list of referrers is unavailable: " + err.Error())
}
