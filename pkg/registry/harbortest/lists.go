package harbortest

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	newVersion = "v2.15.2"
	// timeFormat is how Harbor's API writes times.
	timeFormat = "2006-01-02T15:04:05.000Z"
)

// touch renews the update_time of a repository, as Harbor does since version 2.15.2 when a tag or an artifact
// is created, moved or deleted. No two changes get the same one. h.mu is held.
func (h *Harbor) touch(repo string) {
	if r := h.repos[repo]; r != nil && h.knobs.Version == "" {
		h.renew(r)
	}
}

// renew renews the update_time of a repository, as every version does for pulls. h.mu is held.
func (h *Harbor) renew(r *repository) {
	r.updated = time.Now()
	if last := h.lastUpdate.Add(time.Millisecond); r.updated.Before(last) {
		r.updated = last
	}
	h.lastUpdate = r.updated
}

// systemInfo tells the version, the address and the read-only mode to known accounts only.
func (h *Harbor) systemInfo(w http.ResponseWriter, r *http.Request, known bool) {
	out := map[string]any{"auth_mode": "db_auth"}
	if known {
		out["read_only"] = h.behaviour().ReadOnly
		out["harbor_version"] = cmp.Or(h.behaviour().Version, newVersion) + "-0123abcd"
		out["external_url"] = cmp.Or(h.behaviour().ExternalURL, ownURL(r))
	}
	writeJSON(w, jsonType, out)
}

func (h *Harbor) listRepositories(w http.ResponseWriter, r *http.Request, known bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	type entry struct {
		ID        int    `json:"id"`
		Name      string `json:"name"`
		Artifacts int    `json:"artifact_count"`
		Created   string `json:"creation_time"`
		Updated   string `json:"update_time"`
	}
	wanted, hasFilter := strings.CutPrefix(r.URL.Query().Get("q"), "name=")
	out := []entry{}
	for name, rp := range h.repos {
		projectName, _, _ := strings.Cut(name, "/")
		project := h.projects[projectName]
		isVisible := known || project != nil && project.Metadata["public"] == "true"
		if !isVisible || len(rp.manifests) == 0 || hasFilter && name != wanted {
			continue
		}
		out = append(out, entry{
			ID:        rp.id,
			Name:      name,
			Artifacts: len(rp.manifests),
			Created:   rp.created.UTC().Format(timeFormat),
			Updated:   rp.updated.UTC().Format(timeFormat),
		})
	}
	slices.SortFunc(out, func(a, b entry) int { return cmp.Compare(a.ID, b.ID) })
	if r.URL.Query().Get("sort") == "-update_time" {
		slices.SortStableFunc(out, func(a, b entry) int { return cmp.Compare(b.Updated, a.Updated) })
	}
	writePage(w, r, out)
}

// listArtifacts serves projects/P/repositories/R/artifacts for the queries q=tags=* and q=tags=nil.
func (h *Harbor) listArtifacts(w http.ResponseWriter, r *http.Request, parts []string) {
	if len(parts) != 5 || parts[2] != "repositories" || !slices.Contains([]string{"tags=*", "tags=nil"}, r.URL.Query().Get("q")) {
		fail(w, http.StatusNotFound, "NOT_FOUND", "path not found")
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	rp := h.repos[parts[1]+"/"+unescapeTwice(parts[3])]
	switch {
	case !h.knobs.ArtifactRight && !h.administrates(r):
		fail(w, http.StatusForbidden, "FORBIDDEN", "forbidden")
		return
	case rp == nil:
		rp = &repository{} // Harbor lists nothing, and reports no error
	}
	if r.URL.Query().Get("q") == "tags=nil" {
		writePage(w, r, rp.withoutTag())
		return
	}
	type tag struct {
		Name   string `json:"name"`
		Pushed string `json:"push_time"`
	}
	type entry struct {
		Digest string `json:"digest"`
		Pushed string `json:"push_time"`
		Tags   []tag  `json:"tags"`
	}
	tags := map[string][]tag{}
	for _, name := range slices.Sorted(maps.Keys(rp.tags)) {
		if !strings.HasSuffix(name, ".sig") { // a signature is an accessory, which is not listed
			tags[rp.tags[name]] = append(tags[rp.tags[name]], tag{name, rp.pushTimes[name].UTC().Format(timeFormat)})
		}
	}
	out := []entry{}
	for _, digest := range slices.Sorted(maps.Keys(tags)) {
		out = append(out, entry{digest, rp.manifests[digest].pushed.UTC().Format(timeFormat), tags[digest]})
	}
	if r.URL.Query().Get("sort") == "-push_time" {
		slices.SortStableFunc(out, func(a, b entry) int { return cmp.Compare(b.Pushed, a.Pushed) })
	}
	writePage(w, r, out)
}

// withoutTag lists the artifacts that have no tag, are no part of an index, and have no subject.
func (r *repository) withoutTag() []map[string]string {
	hidden := slices.Collect(maps.Values(r.tags))
	for digest, m := range r.manifests {
		var p parsed
		if json.Unmarshal(m.content, &p) == nil && p.Subject != nil {
			hidden = append(hidden, digest)
		}
		for _, part := range p.Manifests {
			hidden = append(hidden, part.Digest)
		}
	}
	out := []map[string]string{}
	for _, digest := range slices.Sorted(maps.Keys(r.manifests)) {
		if !slices.Contains(hidden, digest) {
			out = append(out, map[string]string{"digest": digest, "push_time": r.manifests[digest].pushed.UTC().Format(timeFormat)})
		}
	}
	return out
}
