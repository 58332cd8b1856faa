package embedded

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/distribution/distribution/v3/registry/api/errcode"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

// maxPageBytes limits the entries of one page of referrers, so that the page is no larger than a manifest may be.
// Pages are that large because some clients read only the first one.
const maxPageBytes = oci.MaxManifestBytes - 1<<10

// referrersQuery is a request to the referrers API.
type referrersQuery struct {
	subject string
	// artifactType selects the referrers of one type. If it is empty, all are selected.
	artifactType string
	// last is the digest after which the page begins, and limit is the largest number of its entries.
	last  string
	limit int
}

// referrersPage is the response of the referrers API.
type referrersPage struct {
	SchemaVersion int               `json:"schemaVersion"`
	MediaType     string            `json:"mediaType"`
	Manifests     []json.RawMessage `json:"manifests"`

	// last is the digest of the last entry, and hasNext is true if another page follows.
	last    string
	hasNext bool
}

// serveAPI answers GET /v2/REPO/referrers/SUBJECT.
func (h *referrersHandler) serveAPI(w http.ResponseWriter, r *http.Request, store manifestStore, subject string) {
	if isPush(r) {
		w.Header().Set("Allow", "GET, HEAD")
		_ = errcode.ServeJSON(w, errcode.ErrorCodeUnsupported.WithMessage("the list of referrers can only be read"))
		return
	}
	params := r.URL.Query()
	query, err := parseReferrersQuery(subject, params)
	if err != nil {
		_ = errcode.ServeJSON(w, err)
		return
	}

	page, err := h.readPage(r.Context(), store, query)
	if err != nil {
		serveReadError(w, subject, err)
		return
	}

	// containerd sends the parameter ns to a mirror, and asks its next host only after a 404. That host may know
	// the referrers of an image that this registry lacks.
	if params.Has("ns") && len(page.Manifests) == 0 && !h.collector.hasManifest(store.repo, subject) {
		_ = errcode.ServeJSON(w, errcode.ErrorCodeManifestUnknown.WithDetail(subject))
		return
	}

	if query.artifactType != "" {
		w.Header().Set("OCI-Filters-Applied", "artifactType")
	}
	if page.hasNext {
		params.Set("last", page.last)
		next := url.URL{Path: r.URL.Path, RawQuery: params.Encode()}
		w.Header().Set("Link", "<"+next.String()+`>; rel="next"`)
	}
	w.Header().Set("Content-Type", registry.MediaTypeOCIIndex)
	_ = json.NewEncoder(w).Encode(page)
}

// parseReferrersQuery checks the parts of a request. Its error is meant for the client.
func parseReferrersQuery(subject string, params url.Values) (referrersQuery, error) {
	query := referrersQuery{
		subject: subject,
		// A media type has no spaces. So a space was a plus sign that the client has not escaped.
		artifactType: strings.ReplaceAll(params.Get("artifactType"), " ", "+"),
		last:         params.Get("last"),
		limit:        math.MaxInt,
	}
	if !oci.IsSupportedDigest(subject) {
		return query, errcode.ErrorCodeDigestInvalid.WithMessage("the subject must be a digest by SHA-256 or SHA-512")
	}
	if query.last != "" && !oci.ValidDigest(query.last) {
		return query, errcode.ErrorCodeDigestInvalid.WithMessage("the parameter last must be the digest of a referrer")
	}
	if !params.Has("n") {
		return query, nil
	}

	limit, err := strconv.Atoi(params.Get("n"))
	if err != nil || limit < 1 {
		return query, errcode.ErrorCodePaginationNumberInvalid.WithMessage("the parameter n must be a positive number")
	}
	query.limit = limit
	return query, nil
}

// serveReadError reports why the referrers of a subject are unknown.
func serveReadError(w http.ResponseWriter, subject string, err error) {
	if miss, ok := errors.AsType[*registry.Miss](err); ok {
		serveMiss(w, errcode.ErrorCodeUnavailable, miss, subject)
		return
	}
	if errors.Is(err, registry.ErrNoList) {
		// The registry can't list the referrers of this subject. After a 404, a client looks at the tag itself.
		message := "the tag " + oci.FallbackTag(subject) + " is not a list of referrers, so delete it"
		_ = errcode.ServeJSON(w, errcode.ErrorCodeManifestUnknown.WithMessage(message))
		return
	}
	_ = errcode.ServeJSON(w, errcode.ErrorCodeUnavailable.WithMessage("the referrers can't be read: "+err.Error()))
}

// readPage returns the referrers that a query selects, in the order of their digests.
func (h *referrersHandler) readPage(ctx context.Context, store manifestStore, query referrersQuery) (*referrersPage, error) {
	list, err := readList(store, oci.FallbackTag(query.subject))
	if err != nil {
		return nil, err
	}
	onDemand, err := h.referrersOnDemand(ctx, store.repo, query.subject, list)
	if err != nil {
		return nil, err
	}
	digests := slices.AppendSeq(list.Digests(), maps.Keys(onDemand))
	slices.Sort(digests)

	page := &referrersPage{SchemaVersion: 2, MediaType: registry.MediaTypeOCIIndex, Manifests: []json.RawMessage{}}
	size := 0
	for _, digest := range slices.Compact(digests) {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if digest <= query.last {
			continue
		}

		referrer, err := describeReferrer(store, digest, onDemand)
		if err != nil {
			return nil, err
		}
		if !query.selects(referrer) {
			continue
		}

		entry, _ := json.Marshal(referrer) // Strings and numbers can always be encoded.
		size += len(entry) + len(",")
		isFull := len(page.Manifests) == query.limit || size > maxPageBytes
		if isFull && len(page.Manifests) > 0 {
			page.hasNext = true
			break
		}
		page.Manifests = append(page.Manifests, entry)
		page.last = digest
	}
	return page, nil
}

func (q referrersQuery) selects(referrer registry.Referrer) bool {
	hasType := q.artifactType == "" || referrer.ArtifactType == q.artifactType
	return referrer.Subject == q.subject && hasType
}

// describeReferrer returns the entry for a listed digest. It reads the manifest, because some clients write wrong
// types into the fallback tag, or no annotations. The entry of a missing manifest is empty, so no query selects it.
func describeReferrer(store manifestStore, digest string, onDemand map[string]registry.Referrer) (registry.Referrer, error) {
	if referrer, ok := onDemand[digest]; ok {
		return referrer, nil
	}
	m, err := store.get(digest)
	if errors.Is(err, registry.ErrNotFound) {
		return registry.Referrer{}, nil
	}
	return registry.ReferrerOf(m), err
}

// referrersOnDemand returns the referrers that Config.Missing has for a subject, by their digests. stored is the
// list that the repository has. A client can push a referrer of an image that is only served on demand, and that
// must not hide the others. So only a list whose subject is stored too counts as complete.
func (h *referrersHandler) referrersOnDemand(ctx context.Context, repo, subject string,
	stored *registry.FallbackIndex) (map[string]registry.Referrer, error) {
	isComplete := len(stored.Digests()) > 0 && h.collector.hasManifest(repo, subject)
	if isComplete || h.cfg.Missing == nil {
		return nil, nil
	}

	m, err := h.cfg.Missing.Manifest(ctx, repo, oci.FallbackTag(subject))
	if errors.Is(err, registry.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	list, err := registry.ParseFallbackIndex(m)
	if err != nil {
		return nil, err
	}

	byDigest := map[string]registry.Referrer{}
	for _, referrer := range list.Referrers() {
		referrer.Subject = subject
		byDigest[referrer.Digest] = referrer
	}
	return byDigest, nil
}
