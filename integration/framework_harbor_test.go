// This file has the client of a real Harbor.

package integration

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/validate"

	"github.com/fanout-io/fanout/pkg/harbor"
)

// realHarbor is a running Harbor, with the credentials of an administrator.
type realHarbor struct {
	t                  testing.TB
	url, user, secret  string
	addr               string // host and port
	robotUser, robotPw string // the account that the agent uses
	accessLog          string // a file with a line for each request; it may be empty
}

// realHarbors returns the two Harbors that the environment names. Without them, the test is skipped.
func realHarbors(t testing.TB) (a, b *realHarbor) {
	t.Helper()
	return namedHarbor(t, "A"), namedHarbor(t, "B")
}

// namedHarbor returns the Harbor that has a letter in the environment. Without it, the test is skipped.
func namedHarbor(t testing.TB, letter string) *realHarbor {
	t.Helper()
	prefix := "FANOUT_TEST_HARBOR_" + letter + "_"
	v := func(what string) string {
		s := os.Getenv(prefix + what)
		if s == "" {
			t.Skipf("skipped: no real Harbor to test with (%s is not set; see the comment on TestHarbor)", prefix+what)
		}
		return s
	}
	h := &realHarbor{t: t, url: strings.TrimSuffix(v("URL"), "/"), user: v("USERNAME"), secret: v("PASSWORD")}
	u, err := url.Parse(h.url)
	if err != nil || u.Host == "" {
		t.Fatalf("%sURL %q: want http://HOST[:PORT] (%v)", prefix, h.url, err)
	}
	h.addr, h.accessLog = u.Host, os.Getenv(prefix+"ACCESS_LOG")
	return h
}

// api sends a request to Harbor's API and decodes the response into out, unless that is nil.
func (h *realHarbor) api(method, path string, body, out any, want ...int) http.Header {
	h.t.Helper()
	header, err := h.try(method, path, body, out, want...)
	if err != nil {
		h.t.Fatal(err)
	}
	return header
}

func (h *realHarbor) try(method, path string, body, out any, want ...int) (http.Header, error) {
	var r io.Reader
	if body != nil {
		b, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		r = bytes.NewReader(b)
	}
	req, err := http.NewRequest(method, h.url+"/api/v2.0"+path, r)
	if err != nil {
		return nil, err
	}
	req.SetBasicAuth(h.user, h.secret)
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}
	ok := len(want) == 0 && resp.StatusCode/100 == 2
	for _, w := range want {
		ok = ok || resp.StatusCode == w
	}
	if !ok {
		return nil, fmt.Errorf("%s %s of %s: %s: %s", method, path, h.url, resp.Status, answer)
	}
	if out != nil && resp.StatusCode/100 == 2 {
		err = json.Unmarshal(answer, out)
	}
	return resp.Header, err
}

// agentRights are the permissions that fanoutctl harbor setup gives the agents below headquarters.
func agentRights() []harbor.Permission {
	var r harbor.Robot
	r.Grant(harbor.AgentRights(false))
	return r.Permissions
}

// createRobot creates the agent's account, which is removed at the end of the test.
func (h *realHarbor) createRobot(name string) {
	h.t.Helper()
	var made struct {
		ID           int64
		Name, Secret string
	}
	h.api("POST", "/robots", map[string]any{
		"name": name, "duration": 1, "level": "system", "description": "fanout's integration test", "permissions": agentRights(),
	}, &made, http.StatusCreated)
	h.robotUser, h.robotPw = made.Name, made.Secret
	h.t.Cleanup(func() { h.tidy("DELETE", "/robots/"+strconv.FormatInt(made.ID, 10)) })
}

// tidy sends a request that cleans up after a test.
func (h *realHarbor) tidy(method, path string) {
	if _, err := h.try(method, path, nil, nil, http.StatusOK, http.StatusNotFound, http.StatusForbidden); err != nil {
		h.t.Logf("clearing up: %v", err)
	}
}

// createProject creates a project with a quota in bytes; -1: no quota.
func (h *realHarbor) createProject(name string, quota int64) {
	h.t.Helper()
	h.api("POST", "/projects", map[string]any{"project_name": name, "storage_limit": quota, "metadata": map[string]string{"public": "false"}}, nil, http.StatusCreated)
}

// removeAtEnd removes a project and everything in it at the end of the test.
func (h *realHarbor) removeAtEnd(project string) {
	h.t.Cleanup(func() {
		var repos []struct{ Name string }
		if _, err := h.try("GET", "/projects/"+project+"/repositories?page_size=100", nil, &repos); err != nil {
			return // it is not there
		}
		for _, r := range repos {
			h.tidy("DELETE", "/projects/"+project+"/repositories/"+escape(strings.TrimPrefix(r.Name, project+"/")))
		}
		h.tidy("DELETE", "/projects/"+project)
	})
}

// escape encodes the name of a repository for a path of the API.
func escape(repo string) string { return url.PathEscape(url.PathEscape(repo)) }

// addWebhook makes Harbor send a project's events to an address, which it must be able to reach.
func (h *realHarbor) addWebhook(project, address, auth, format string, events ...string) {
	h.t.Helper()
	h.api("POST", "/projects/"+project+"/webhook/policies", map[string]any{
		"name": strings.ToLower(strings.ReplaceAll(events[0], "_", "-")) + "-" + strings.ToLower(format), "enabled": true, "event_types": events,
		"targets": []map[string]any{{"type": "http", "address": address, "auth_header": auth, "skip_cert_verify": false, "payload_format": format}},
	}, nil, http.StatusCreated)
}

// makeImmutable makes the tags that match a pattern immutable in a project, until remove is called.
func (h *realHarbor) makeImmutable(project, tags string) (remove func()) {
	h.t.Helper()
	selector := func(decoration, pattern string) []map[string]string {
		return []map[string]string{{"kind": "doublestar", "decoration": decoration, "pattern": pattern}}
	}
	header := h.api("POST", "/projects/"+project+"/immutabletagrules", map[string]any{
		"disabled": false, "action": "immutable", "template": "immutable_template", "tag_selectors": selector("matches", tags),
		"scope_selectors": map[string]any{"repository": selector("repoMatches", "**")},
	}, nil, http.StatusCreated)
	path := strings.TrimPrefix(header.Get("Location"), "/api/v2.0")
	remove = sync.OnceFunc(func() { h.tidy("DELETE", path) })
	h.t.Cleanup(remove)
	return remove
}

// setQuota sets a project's storage limit in bytes.
func (h *realHarbor) setQuota(project string, limit int64) {
	h.t.Helper()
	var p struct {
		ID int64 `json:"project_id"`
	}
	h.api("GET", "/projects/"+project, nil, &p)
	var quotas []struct{ ID int64 }
	h.api("GET", fmt.Sprintf("/quotas?reference=project&reference_id=%d", p.ID), nil, &quotas)
	if len(quotas) != 1 {
		h.t.Fatalf("project %s has %d quotas", project, len(quotas))
	}
	h.api("PUT", fmt.Sprintf("/quotas/%d", quotas[0].ID), map[string]any{"hard": map[string]int64{"storage": limit}}, nil)
}

// setReadOnly turns the read-only mode of the whole Harbor on or off.
func (h *realHarbor) setReadOnly(on bool) {
	h.t.Helper()
	h.api("PUT", "/configurations", map[string]any{"read_only": on}, nil)
}

// pullCount returns how many pulls Harbor has counted for a repository.
func (h *realHarbor) pullCount(project, repo string) int {
	h.t.Helper()
	var r struct {
		PullCount int `json:"pull_count"`
	}
	h.api("GET", "/projects/"+project+"/repositories/"+escape(repo), nil, &r)
	return r.PullCount
}

func (h *realHarbor) auth() remote.Option {
	return remote.WithAuth(&authn.Basic{Username: h.user, Password: h.secret})
}

func (h *realHarbor) reference(ref string) name.Reference {
	h.t.Helper()
	r, err := name.ParseReference(h.addr+"/"+ref, name.Insecure)
	if err != nil {
		h.t.Fatal(err)
	}
	return r
}

// push pushes an image or an index, as an administrator would.
func (h *realHarbor) push(ref string, what remote.Taggable) string {
	h.t.Helper()
	var err error
	switch x := what.(type) {
	case ggcr.Image:
		err = remote.Write(h.reference(ref), x, h.auth())
	case ggcr.ImageIndex:
		err = remote.WriteIndex(h.reference(ref), x, h.auth())
	default:
		err = remote.Put(h.reference(ref), x, h.auth())
	}
	if err != nil {
		h.t.Fatal(err)
	}
	raw, err := what.RawManifest()
	if err != nil {
		h.t.Fatal(err)
	}
	return digestOf(raw)
}

// servedDigest returns the digest that a ref shows. It uses HEAD, which doesn't count as a pull.
func (h *realHarbor) servedDigest(ref string) (string, error) {
	d, err := remote.Head(h.reference(ref), h.auth())
	if err != nil {
		return "", err
	}
	return d.Digest.String(), nil
}

// waitServes waits until a ref shows a digest.
func (h *realHarbor) waitServes(ref, digest string) {
	h.t.Helper()
	eventually(h.t, h.addr+" shows "+ref, func() error {
		got, err := h.servedDigest(ref)
		if err == nil && got != digest {
			err = fmt.Errorf("it shows %s", got)
		}
		return err
	})
}

// waitComplete waits until a ref shows a digest, and checks that all content below it is complete and unchanged.
func (h *realHarbor) waitComplete(ref, digest string) {
	h.t.Helper()
	h.waitServes(ref, digest)
	d, err := remote.Get(h.reference(ref), h.auth())
	if err != nil {
		h.t.Fatal(err)
	}
	if got := digestOf(d.Manifest); got != digest {
		h.t.Errorf("%s: the manifest's bytes have digest %s, want %s", ref, got, digest)
	}
	if d.MediaType.IsIndex() {
		var idx ggcr.ImageIndex
		if idx, err = d.ImageIndex(); err == nil {
			err = validate.Index(idx)
		}
	} else {
		var img ggcr.Image
		if img, err = d.Image(); err == nil {
			err = validate.Image(img)
		}
	}
	if err != nil {
		h.t.Errorf("%s at %s: %v", ref, h.addr, err)
	}
}

// agentConfig returns the configuration of an agent beside this Harbor, which it reaches at addr.
func (h *realHarbor) agentConfig(addr, more string) string {
	h.t.Helper()
	file := filepath.Join(h.t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(h.robotPw+"\n"), 0o600); err != nil {
		h.t.Fatal(err)
	}
	scheme, _, _ := strings.Cut(h.url, "://")
	return fmt.Sprintf("registry: {type: harbor, url: \"%s://%s\", username: \"%s\", passwordFile: %q}\n%s", scheme, addr, h.robotUser, file, more)
}

// accessories returns the manifests that Harbor shows as attached to another one.
func (h *realHarbor) accessories(project, repo, digest string) (digests []string) {
	h.t.Helper()
	var list []struct{ Digest string }
	h.api("GET", "/projects/"+project+"/repositories/"+escape(repo)+"/artifacts/"+digest+"/accessories", nil, &list)
	for _, a := range list {
		digests = append(digests, a.Digest)
	}
	slices.Sort(digests)
	return digests
}

// replicate makes Harbor itself replicate the pushes in a project to another Harbor.
func (h *realHarbor) replicate(project string, to *realHarbor) {
	h.t.Helper()
	name := uniqueName("rule")
	header := h.api("POST", "/registries", map[string]any{
		"name": name, "type": "harbor", "url": to.url, "insecure": true,
		"credential": map[string]string{"type": "basic", "access_key": to.robotUser, "access_secret": to.robotPw},
	}, nil, http.StatusCreated)
	registry := strings.TrimPrefix(header.Get("Location"), "/api/v2.0")
	h.t.Cleanup(func() { h.tidy("DELETE", registry) })
	id, err := strconv.Atoi(registry[strings.LastIndexByte(registry, '/')+1:])
	if err != nil {
		h.t.Fatal(err)
	}
	header = h.api("POST", "/replication/policies", map[string]any{
		"name": name, "enabled": true, "override": true, "dest_registry": map[string]int{"id": id}, "trigger": map[string]string{"type": "event_based"},
		"filters": []map[string]string{{"type": "name", "value": project + "/**"}},
	}, nil, http.StatusCreated)
	policy := strings.TrimPrefix(header.Get("Location"), "/api/v2.0")
	h.t.Cleanup(func() { h.tidy("DELETE", policy) })
}

// setUp runs "fanoutctl harbor setup" for a new account, and returns its notes.
func (h *realHarbor) setUp() string {
	h.t.Helper()
	name, file := uniqueName("agent"), filepath.Join(h.t.TempDir(), "password")
	run := func(more ...string) []byte {
		args := []string{"harbor", "setup", "--url", h.url, "--username", h.user, "--robot", name, "--registry-password-file", file}
		cmd := exec.Command(filepath.Join(binaries, "fanoutctl"), append(args, more...)...)
		cmd.Env, cmd.Stderr = append(os.Environ(), "FANOUT_HARBOR_PASSWORD="+h.secret), h.t.Output()
		out, err := cmd.Output()
		if err != nil {
			h.t.Fatalf("harbor setup %v: %v", more, err)
		}
		return out
	}
	var doc struct {
		Account struct{ Name string }
		Notes   []string
	}
	if err := json.Unmarshal(run("-o", "json"), &doc); err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { run("--remove") })
	password, err := os.ReadFile(file)
	if err != nil {
		h.t.Fatal(err)
	}
	h.robotUser, h.robotPw = doc.Account.Name, strings.TrimSpace(string(password))
	return strings.Join(doc.Notes, "\n")
}

// retentionOf returns the number of a project, and that of its retention rules if it has any.
func (h *realHarbor) retentionOf(project string) (id int64, rules string) {
	h.t.Helper()
	var p struct {
		ID       int64 `json:"project_id"`
		Metadata map[string]string
	}
	h.api("GET", "/projects/"+project, nil, &p)
	return p.ID, p.Metadata["retention_id"]
}

// retain replaces the retention rules of a project. Only cleanUp runs them.
func (h *realHarbor) retain(project string, rules ...map[string]any) {
	h.t.Helper()
	id, old := h.retentionOf(project)
	policy := map[string]any{"algorithm": "or", "rules": rules, "scope": map[string]any{"level": "project", "ref": id},
		"trigger": map[string]any{"kind": "Schedule", "settings": map[string]string{"cron": ""}}}
	if old == "" {
		h.api("POST", "/retentions", policy, nil)
	} else {
		h.api("PUT", "/retentions/"+old, policy, nil)
	}
}

// cleanUp runs the retention rules of a project, and then garbage collection.
func (h *realHarbor) cleanUp(project string) {
	h.t.Helper()
	_, rules := h.retentionOf(project)
	executions := "/retentions/" + rules + "/executions"
	h.api("POST", executions, map[string]bool{"dry_run": false}, nil)
	eventually(h.t, "retention has run", func() error {
		var newestFirst []struct{ Status string }
		h.api("GET", executions, nil, &newestFirst)
		return checkContains(newestFirst[0].Status, "Success")
	})
	h.collect()
}

// collect runs garbage collection, with "delete untagged artifacts".
func (h *realHarbor) collect() {
	h.t.Helper()
	header := h.api("POST", "/system/gc/schedule", map[string]any{"schedule": map[string]string{"type": "Manual"},
		"parameters": map[string]any{"delete_untagged": true, "dry_run": false, "workers": 1}}, nil, http.StatusCreated)
	eventually(h.t, "garbage collection has run", func() error {
		var job struct {
			Status string `json:"job_status"`
		}
		h.api("GET", "/system/gc/"+path.Base(header.Get("Location")), nil, &job)
		return checkContains(job.Status, "Success")
	})
}

// pushTimes returns when each tag of a repository was pushed.
func (h *realHarbor) pushTimes(project, repo string) map[string]string {
	h.t.Helper()
	var artifacts []struct {
		Tags []struct {
			Name   string
			Pushed string `json:"push_time"`
		}
	}
	h.api("GET", "/projects/"+project+"/repositories/"+escape(repo)+"/artifacts?page_size=100", nil, &artifacts)
	times := map[string]string{}
	for _, a := range artifacts {
		for _, tag := range a.Tags {
			times[tag.Name] = tag.Pushed
		}
	}
	return times
}

// waitTags waits until a repository has these tags and no others.
func (h *realHarbor) waitTags(project, repo string, tags ...string) {
	h.t.Helper()
	want := slices.Sorted(slices.Values(tags))
	eventually(h.t, fmt.Sprintf("%s has %v in %s", h.addr, want, repo), func() error {
		if got := h.pushTimes(project, repo); !slices.Equal(slices.Sorted(maps.Keys(got)), want) {
			return fmt.Errorf("it has %v", got)
		}
		return nil
	})
}

// hasLayerOf reports whether a repository serves the first layer of an image.
func (h *realHarbor) hasLayerOf(repo string, img ggcr.Image) bool {
	h.t.Helper()
	m, err := img.Manifest()
	if err != nil {
		h.t.Fatal(err)
	}
	layer, err := remote.Layer(h.reference(repo).Context().Digest(m.Layers[0].Digest.String()), h.auth())
	if err == nil {
		_, err = layer.Size()
	}
	return err == nil
}

// pull reads all of an image with a new token.
func (h *realHarbor) pull(ref string, login authn.Authenticator) error {
	img, err := remote.Image(h.reference(ref), remote.WithAuth(login))
	if err != nil {
		return err
	}
	return validate.Image(img)
}

// keepPulling pulls the manifest of a ref again and again. The result stops that, and checks that no pull has failed
// and that the ref showed these digests in this order.
func (h *realHarbor) keepPulling(ref string) (saw func(digests ...string)) {
	h.t.Helper()
	puller, err := remote.NewPuller(h.auth(), remote.WithRetryStatusCodes())
	if err != nil {
		h.t.Fatal(err)
	}
	var seen []string
	pulls, name := 0, h.reference(ref)
	pull := func() {
		pulls++
		if d, err := puller.Get(context.Background(), name); err != nil {
			h.t.Errorf("pull %d of %s fails: %v", pulls, ref, err)
		} else if len(seen) == 0 || seen[len(seen)-1] != d.Digest.String() {
			seen = append(seen, d.Digest.String())
		}
	}
	pull()
	ctx, cancel := context.WithCancel(context.Background())
	var pulling sync.WaitGroup
	pulling.Go(func() {
		for tick := time.Tick(25 * time.Millisecond); ctx.Err() == nil; <-tick {
			pull()
		}
	})
	stop := func() { cancel(); pulling.Wait() }
	h.t.Cleanup(stop)
	return func(digests ...string) {
		h.t.Helper()
		stop()
		pull()
		h.t.Logf("%d pulls of %s", pulls, ref)
		if fmt.Sprint(seen) != fmt.Sprint(digests) {
			h.t.Errorf("the pulls got %v, want %v", seen, digests)
		}
	}
}

// createProjectWith makes a project with settings.
func (h *realHarbor) createProjectWith(project string, metadata map[string]string) {
	h.t.Helper()
	h.api("POST", "/projects", map[string]any{"project_name": project, "storage_limit": -1, "metadata": metadata}, nil, http.StatusCreated)
}
