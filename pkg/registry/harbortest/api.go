package harbortest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

var projectName = regexp.MustCompile(`^[a-z0-9]+(?:[._-][a-z0-9]+)*$`)

// api serves the part of Harbor's own API that fanout uses. Wrong credentials get an anonymous view.
func (h *Harbor) api(w http.ResponseWriter, r *http.Request) {
	_, known := h.access(r)
	p := strings.TrimPrefix(r.URL.EscapedPath(), "/api/v2.0/")
	switch {
	case p == "robots" || strings.HasPrefix(p, "robots/"):
		h.serveAccount(w, r, p, known)
	case p == "configurations" && r.Method == http.MethodGet:
		h.configurations(w, r, known)
	case p == "users/current/permissions":
		h.permissions(w, r, known)
	case strings.HasPrefix(p, "projects/") && strings.Contains(p, "/webhook/policies"):
		h.serveWebhooks(w, r, strings.Split(p, "/"), known)
	case p == "projects" && r.Method == http.MethodGet:
		h.listProjects(w, r, known)
	case h.serveReplication(w, r, p, known):
	case h.serveProjectSettings(w, r, strings.Split(p, "/"), known):
	case !known && r.Method != http.MethodGet:
		fail(w, http.StatusUnauthorized, "UNAUTHORIZED", "unauthorized")
	case p == "projects" && r.Method == http.MethodHead:
		if !h.HasProject(r.URL.Query().Get("project_name")) {
			fail(w, http.StatusNotFound, "NOT_FOUND", "")
		}
	case h.behaviour().ReadOnly && r.Method != http.MethodGet:
		fail(w, http.StatusForbidden, "DENIED", "The system is in read only mode. Any modification is "+
			"prohibited.")
	case p == "projects" && r.Method == http.MethodPost:
		h.makeProject(w, r)
	case p == "systeminfo" && r.Method == http.MethodGet:
		h.systemInfo(w, r, known)
	case p == "repositories" && r.Method == http.MethodGet:
		h.listRepositories(w, r, known)
	case strings.HasPrefix(p, "projects/") && strings.HasSuffix(p, "/summary") && r.Method == http.MethodGet:
		h.summary(w, r, strings.TrimSuffix(strings.TrimPrefix(p, "projects/"), "/summary"), known)
	case strings.HasPrefix(p, "projects/") && strings.Count(p, "/") == 1 && r.Method == http.MethodGet:
		h.project(w, r, strings.TrimPrefix(p, "projects/"), known)
	case strings.HasPrefix(p, "projects/") && strings.HasSuffix(p, "/artifacts") && r.Method == http.MethodGet:
		h.listArtifacts(w, r, strings.Split(p, "/"))
	case strings.HasPrefix(p, "projects/") && strings.Contains(p, "/artifacts/") && r.Method == http.MethodGet:
		h.artifact(w, r, strings.Split(p, "/"))
	case strings.HasPrefix(p, "projects/") && r.Method == http.MethodDelete:
		h.deleteTag(w, strings.Split(p, "/"))
	default:
		http.NotFound(w, r)
	}
}

// project describes a project. A proxy cache has an upstream registry.
func (h *Harbor) project(w http.ResponseWriter, r *http.Request, name string, known bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	p := h.projects[name]
	switch {
	case !known:
		fail(w, http.StatusUnauthorized, "UNAUTHORIZED", "unauthorized")
	case p == nil:
		fail(w, http.StatusNotFound, "NOT_FOUND", "project "+name+" not found")
	case h.hidesProject(r, p):
		forbid(w, true)
	default:
		writeJSON(w, jsonType, h.describeProject(name))
	}
}

// summary returns a project. It includes the quota only if the account may read it.
func (h *Harbor) summary(w http.ResponseWriter, r *http.Request, project string, known bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	project = h.projectNamed(project)
	p := h.projects[project]
	switch {
	case !known:
		fail(w, http.StatusUnauthorized, "UNAUTHORIZED", "unauthorized")
		return
	case p == nil:
		fail(w, http.StatusNotFound, "NOT_FOUND", "project "+project+" not found")
		return
	case h.hidesProject(r, p):
		forbid(w, true)
		return
	}
	out := map[string]any{"repo_count": 0}
	if !h.knobs.NoQuotaRight || h.administrates(r) {
		used := 0
		for _, n := range h.sizes(project) {
			used += n
		}
		hard := p.Quota
		if hard <= 0 {
			hard = -1
		}
		out["quota"] = map[string]any{"hard": map[string]int64{"storage": hard},
			"used": map[string]int{"storage": used}}
	}
	writeJSON(w, jsonType, out)
}

func (h *Harbor) makeProject(w http.ResponseWriter, r *http.Request) {
	body, err := readBody(r, 64<<10)
	var in struct {
		Name     string            `json:"project_name"`
		Metadata map[string]string `json:"metadata"`
		Limit    int64             `json:"storage_limit"`
	}
	if err != nil || json.Unmarshal(body, &in) != nil || !projectName.MatchString(in.Name) {
		fail(w, http.StatusBadRequest, "BAD_REQUEST",
			"project name is not in lower case or contains illegal characters")
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.knobs.NoProjectRight && !h.administrates(r) && !h.knobs.before(10, 0): // earlier ones act as with their default: everybody may
		fail(w, http.StatusForbidden, "FORBIDDEN", "Only system level robot can create project")
	case h.projects[in.Name] != nil:
		fail(w, http.StatusConflict, "CONFLICT", fmt.Sprintf("The project named %s already exists", in.Name))
	default:
		h.projects[in.Name] = &Project{Quota: max(in.Limit, 0), Metadata: in.Metadata}
		w.Header().Set("Location", "/api/v2.0/projects/"+strconv.Itoa(len(h.projects)))
		w.WriteHeader(http.StatusCreated)
	}
}

// artifact serves projects/P/repositories/R/artifacts/REF.
func (h *Harbor) artifact(w http.ResponseWriter, r *http.Request, parts []string) {
	if len(parts) != 6 || parts[2] != "repositories" || parts[4] != "artifacts" {
		fail(w, http.StatusNotFound, "NOT_FOUND", "path not found")
		return
	}
	repo := parts[1] + "/" + unescapeTwice(parts[3])
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.knobs.ArtifactRight && !h.administrates(r) {
		fail(w, http.StatusForbidden, "FORBIDDEN", "forbidden")
		return
	}
	digest := parts[5]
	rp := h.repos[repo]
	if rp != nil && rp.tags[digest] != "" {
		digest = rp.tags[digest]
	}
	if rp == nil || rp.manifests[digest].content == nil {
		fail(w, http.StatusNotFound, "NOT_FOUND", fmt.Sprintf("artifact %s:%s not found", repo, parts[5]))
		return
	}
	out := map[string]any{"digest": digest, "manifest_media_type": rp.manifests[digest].mediaType}
	if r.URL.Query().Get("with_tag") == "true" {
		var tags []map[string]any
		for tag, shows := range rp.tags {
			if shows == digest {
				tags = append(tags, map[string]any{"name": tag, "push_time": rp.pushTimes[tag]})
			}
		}
		out["tags"] = tags
	}
	if r.URL.Query().Get("with_label") == "true" {
		labels := []map[string]string{}
		for _, name := range rp.labels[digest] {
			labels = append(labels, map[string]string{"name": name})
		}
		out["labels"] = labels
	}
	writeJSON(w, jsonType, out)
}

// SetLabels replaces the labels of the image that a tag shows.
func (h *Harbor) SetLabels(repo, tag string, labels ...string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	rp := h.repo(repo)
	if rp.labels == nil {
		rp.labels = map[string][]string{}
	}
	rp.labels[rp.tags[tag]] = labels
}

func unescapeTwice(name string) string {
	for range 2 {
		if u, err := url.PathUnescape(name); err == nil {
			name = u
		}
	}
	return name
}

// deleteTag serves projects/P/repositories/R/artifacts/REF/tags/TAG, with the slashes of R escaped once or
// twice.
func (h *Harbor) deleteTag(w http.ResponseWriter, parts []string) {
	if len(parts) != 8 || parts[2] != "repositories" || parts[4] != "artifacts" || parts[6] != "tags" {
		fail(w, http.StatusNotFound, "NOT_FOUND", "path not found")
		return
	}
	repo, tag := parts[1]+"/"+unescapeTwice(parts[3]), parts[7]
	h.mu.Lock()
	defer h.mu.Unlock()
	rp := h.repos[repo]
	switch {
	case h.projects[parts[1]] == nil:
		fail(w, http.StatusForbidden, "FORBIDDEN", "forbidden")
	case rp == nil || !rp.pushed:
		fail(w, http.StatusNotFound, "NOT_FOUND", fmt.Sprintf("repository %s not found", repo))
	case rp.tags[tag] == "":
		fail(w, http.StatusNotFound, "NOT_FOUND", fmt.Sprintf("artifact %s:%s not found", repo, tag))
	case h.projects[parts[1]].immutable(repo, tag):
		fail(w, http.StatusPreconditionFailed, "PRECONDITION",
			fmt.Sprintf("the tag %s configured as immutable, cannot be deleted", tag))
	default:
		// This sends no webhook.
		delete(rp.tags, tag)
		h.touch(repo)
		w.WriteHeader(http.StatusOK)
	}
}
