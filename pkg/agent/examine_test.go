package agent

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// examined returns the sites that have checked their disks when a site or a group was named.
func examined(t *testing.T, c adminv1.AdminServiceClient, name string) (string, error) {
	resp, err := c.Examine(t.Context(), &adminv1.ExamineRequest{Site: name})
	var sites []string
	for _, r := range resp.GetSites() {
		if !slices.ContainsFunc(r.GetChecks(), func(c *adminv1.Check) bool { return c.GetName() == "disk" }) {
			return "", fmt.Errorf("%s: %s", r.GetChecks()[0].GetState(), r.GetChecks()[0].GetDetail())
		}
		sites = append(sites, r.GetSite())
	}
	return strings.Join(sites, " "), err
}

// bugReportOf returns the files of a site's report by name.
func bugReportOf(t *testing.T, c adminv1.AdminServiceClient, site string) (map[string]string, error) {
	parts, err := receiveAll[adminv1.BugReportResponse](c.BugReport(t.Context(), &adminv1.BugReportRequest{Site: site}))
	if err != nil {
		return nil, err
	}
	var archive bytes.Buffer
	for _, part := range parts {
		archive.Write(part.GetData())
	}
	unzipped, err := gzip.NewReader(&archive)
	must(t, err)
	files := map[string]string{}
	for r := tar.NewReader(unzipped); ; {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			return files, nil
		}
		must(t, err)
		var content io.Reader = r
		if path.Ext(header.Name) == ".pprof" {
			content, err = gzip.NewReader(r)
			must(t, err)
		}
		data, err := io.ReadAll(content)
		must(t, err)
		files[path.Base(header.Name)] = string(data)
	}
}

func TestExamine_FromAboveWithinTheRole(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := startRenewing(t, "hq/hq-a", "hq/hq-b", "hq/gd/gd-a", "hq/gd/sz/sz-a", "hq/gd/sz/sz-b")
		eventually(t, "roles apply", func() error {
			_, err := f.sites["hq-a"].admin.SetAccess(t.Context(), &adminv1.SetAccessRequest{Force: true,
				Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
					{Role: "admin", Users: []string{"root"}},
					{Role: "viewer", Users: []string{"ann"}, Groups: []string{"hq/gd/sz"}},
					{Role: "operator", Users: []string{"bob"}, Groups: []string{"hq/gd/sz"}},
				}}})
			return err
		})
		f.pushAndWait("app/web:1")
		time.Sleep(time.Minute)
		users := map[string]identity.Files{
			"ann": f.issue(identity.ID{User: "ann"}, time.Hour), "bob": f.issue(identity.ID{User: "bob"}, time.Hour),
		}
		denied := func(_ any, err error) {
			t.Helper()
			if status.Code(err) != codes.PermissionDenied {
				t.Errorf("the call is not denied: %v", err)
			}
		}
		for _, at := range []string{"hq-a", "hq-b"} { // one of them does not lead
			as := func(name string) adminv1.AdminServiceClient {
				user, err := identity.Load(users[name], nil)
				must(t, err)
				conf := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{user.Certificate()}}
				return adminv1.NewAdminServiceClient(dialGRPC(t, f.sites[at].addr(7401), conf))
			}
			ann, bob := as("ann"), as("bob")
			for name, want := range map[string]string{"sz-a": "sz-a", "sz-b": "sz-b", "sz": "sz-a sz-b"} {
				if got, err := examined(t, ann, name); got != want {
					t.Errorf("doctor %s at %s checks %q: %v", name, at, got, err)
				}
			}
			for _, site := range []string{"sz-a", "sz-b"} {
				files, err := bugReportOf(t, bob, site)
				must(t, err)
				must(t, checkContains(files["versions.txt"], "site: "+site))
				denied(bugReportOf(t, ann, site))
			}
			for _, other := range []string{"", "hq-a", "gd-a", "gd", "nowhere"} {
				denied(examined(t, bob, other))
				denied(bugReportOf(t, bob, other))
			}
		}
	})
}

func TestExamine_SaysWhereTheRouteEnds(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
		hq := sites["hq-a"]
		hq.waitSiteState("sz-a", "synced")
		bothSay := func(site string, words ...string) {
			t.Helper()
			_, err := examined(t, hq.admin, site)
			must(t, checkContains(fmt.Sprint(err), words...))
			_, err = bugReportOf(t, hq.admin, site)
			must(t, checkContains(fmt.Sprint(err), words...))
		}
		bothSay("sz-b", "NotFound", "sz-a")
		sites["sz-a"].linkTo(sites["gd-a"]).Silence()
		bothSay("sz-a", "can't be asked: the agent of sz-a")
		time.Sleep(5 * time.Minute)
		bothSay("sz-a", "the agent of sz-a is not connected", "the last contact was at")
		sites["gd-a"].stop()
		time.Sleep(time.Minute)
		bothSay("sz-a", "the agent of gd-a is not connected")
	})
}

// TestBugReport_HasNoSecrets gives a site each kind of secret, and lets all of them get into its log.
func TestBugReport_HasNoSecrets(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := &renewingTree{t: t, dir: t.TempDir()}
		must(t, identity.InitCA(f.dir+"/ca", "example.com"))
		id := f.issue(identity.ID{Group: "hq", Site: "hq-a"}, time.Hour)
		for name, text := range map[string]string{
			"webhook": "Bearer hush-webhook", "chat": "https://chat.example/send?key=hush-in-a-query",
			"signing": "hush-signing", "check": "hush-check",
		} {
			must(t, os.WriteFile(f.dir+"/"+name, []byte(text), 0o600))
		}
		extra := fmt.Sprintf(`# the old password was hush-comment
tls: {cert: %s, key: %s, ca: %s, trustDomain: example.com}
authority: {dir: %[4]s/ca}
labels: {token: hush-label}
webhook: {secretFile: %[4]s/webhook}
notify: [{url: "https://chat.example/hook/hush-in-a-path", secretFile: %[4]s/signing},
  {urlFile: %[4]s/chat, secretFile: %[4]s/signing}]
rollouts: {checks: ["https://metrics.example"], logins: [{url: "https://metrics.example", tokenFile: %[4]s/check}]}
`, id.Cert, id.Key, id.CA, f.dir)
		hq := start(t, spec{name: "hq-a", group: "hq", fake: true, extra: extra, edit: func(cfg *config.Config, e *env.Env) {
			e.Proxy = func(r *http.Request) (*url.URL, error) {
				if strings.Contains(cfg.Registry.URL, r.URL.Host) {
					return nil, nil
				}
				return url.Parse("http://ann:hush-proxy@proxy.example")
			}
		}})["hq-a"]
		hq.waitSiteState("hq-a", "synced")

		must(t, os.WriteFile(hq.dir+"/password", []byte("hush-registry"), 0o600))
		hq.faulty.SetPassword("hush-registry")
		login := base64.StdEncoding.EncodeToString([]byte(hq.faulty.Username() + ":" + hq.faulty.Password()))
		secrets := []string{"hush", login, commonkeys.Checksums(hq.agent.Config)["notify.secretFile"]}
		leaks := []string{hq.faulty.Password(), login, "hush-webhook", "hush-in-a-query", "hush-in-a-path", "hush-signing",
			"hush-check", "hush-proxy", "Authorization: Bearer hush-session", "https://store.example/blob?sig=hush"}
		for _, file := range []string{id.Key, f.dir + "/ca/ca.key"} {
			key, err := os.ReadFile(file)
			must(t, err)
			leaks = append(leaks, string(key))
			secrets = append(secrets, strings.Split(string(key), "\n")[1:3]...)
		}
		for _, leak := range leaks {
			hq.agent.Logger.Warn("a server has refused", "error", errors.New("it got "+leak))
		}

		files, err := bugReportOf(t, hq.admin, "")
		must(t, err)
		for name, want := range map[string]string{
			"versions.txt": "fanoutd: test", "config.yaml": "https://chat.example/REDACTED", "checks.json": "quorum",
			"health.json": "synced", "tree.json": "hq-a", "log.txt": "agent started", "warnings.txt": "it got REDACTED",
			"metrics.txt": "fanout_", "goroutines.txt": "raft", "heap.pprof": "inuse_space", "contents.txt": "log.txt",
			"problems.json": "[",
		} {
			if !strings.Contains(files[name], want) {
				t.Errorf("%s lacks %q", name, want)
			}
		}
		for name, text := range files {
			if path.Ext(name) == ".json" && !json.Valid([]byte(text)) {
				t.Errorf("%s is not valid", name)
			}
			for _, secret := range secrets {
				if strings.Contains(text, secret) {
					t.Errorf("%s has the secret %q", name, secret)
				}
			}
		}
	})
}
