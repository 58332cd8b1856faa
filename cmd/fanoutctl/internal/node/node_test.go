package node

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	goruntime "runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/ports"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fakeRuntime gets the probes of some groups, and one more image.
type fakeRuntime struct {
	cri
	groups     []string
	image      string
	badSetting *problem
	down       error
	images     map[string]bool
	lacksLogin bool
	pause      string
}

func (f *fakeRuntime) inspect(context.Context) (*problem, error) { return f.badSetting, f.down }

func (f *fakeRuntime) pauseImage(context.Context) string { return f.pause }

func (f *fakeRuntime) pull(_ context.Context, image string, pod login) error {
	if f.lacksLogin && probe.IsGuarded(image) && pod.user == "" {
		return errors.New("unauthorized")
	}
	found := image == f.image
	for _, group := range f.groups {
		_, ok := probe.Find(group, image[strings.LastIndex(image, ":")+1:])
		found = found || ok
	}
	if !found {
		return errors.New("not found")
	}
	f.images[image] = true
	return nil
}

func (f *fakeRuntime) remove(_ context.Context, image string) error {
	delete(f.images, image)
	return nil
}

// scene is a node at the site gd-a, with which all is well.
type scene struct {
	checker
	fake    *fakeRuntime
	answers http.HandlerFunc // of the site's registry
}

func newScene(t *testing.T) *scene {
	s := &scene{fake: &fakeRuntime{groups: []string{"hq/gd"}, images: map[string]bool{}}}
	s.answers = func(w http.ResponseWriter, r *http.Request) {
		if _, ok := probe.Find("hq/gd", filepath.Base(r.URL.Path)); ok {
			serveManifest(w)
		} else if r.URL.Path != "/v2/" {
			http.NotFound(w, r)
		}
	}
	site := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.answers(w, r) }))
	t.Cleanup(site.Close)
	s.checker = checker{Options: Options{root: t.TempDir(), now: time.Now}, runtimeName: "containerd", runtime: s.fake, setup: mirror.Setup{
		Group: "hq/gd", Forbidden: "hq", Names: []string{"hq.test"}, Foreign: []string{"foreign.test"}, Files: []string{"ca.crt"},
		Registries: []mirror.Registry{{Site: "gd-a", URL: site.URL, CA: "ca.crt", Marker: "own/marker"}},
	}}
	headquarters := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { serveManifest(w) }))
	t.Cleanup(headquarters.Close)
	s.originalURL = func(string) string { return headquarters.URL }
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: site.Certificate().Raw})
	must(t, os.WriteFile(filepath.Join(s.root, "ca.crt"), ca, 0o600))
	return s
}

func serveManifest(w http.ResponseWriter) {
	w.Header().Set("Content-Type", registry.MediaTypeOCIManifest)
	w.Header().Set("Docker-Content-Digest", registry.DigestOf([]byte("{}")))
	w.Header().Set("Content-Length", "2")
	_, _ = w.Write([]byte("{}"))
}

// useHarbor gives the site a registry that has only the marker, and only for those who log in.
func (s *scene) useHarbor(t *testing.T) {
	if goruntime.GOARCH != "amd64" {
		t.Skip("the marker is an image for amd64")
	}
	s.fake.groups, s.fake.image = nil, "hq.test/own/marker:"+registry.MarkerTag("gd-a")
	s.answers = func(w http.ResponseWriter, r *http.Request) {
		switch user, password, _ := r.BasicAuth(); {
		case password != "secret", user == "narrow" && r.URL.Path != "/v2/":
			w.Header().Set("WWW-Authenticate", `Basic realm="x"`)
			w.WriteHeader(http.StatusUnauthorized)
		case r.URL.Path == "/v2/own/marker/manifests/"+registry.MarkerTag("gd-a"):
			serveManifest(w)
		case r.URL.Path != "/v2/":
			http.NotFound(w, r)
		}
	}
}

// withRegistriesFile returns a change that gives the node k3s or RKE2, with a registries.yaml.
func withRegistriesFile(runtime, text string) func(*testing.T, *scene) {
	return func(t *testing.T, s *scene) {
		s.runtimeName = runtime
		file := filepath.Join(s.root, mirror.RegistriesFile(runtime))
		must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(text), 0o600)))
	}
}

// deadRegistry returns a registry that has stopped.
func deadRegistry(t *testing.T) mirror.Registry {
	return mirror.Registry{Site: "gd-b", URL: "http://" + ports.Closed(t)}
}

func TestCheck(t *testing.T) {
	const pulls = "pull hq.test ok, pull foreign.test ok"
	colon := &problem{cause: "config-path-colon", fix: "name one directory"}
	for _, tt := range []struct {
		name   string
		change func(*testing.T, *scene)
		want   string
	}{
		{"all is well", func(*testing.T, *scene) {}, "site gd-a ok, " + pulls},
		{"a file is gone", func(_ *testing.T, s *scene) { s.setup.Files = []string{"hosts.toml"} }, "files fail files"},
		{"the site is down", func(t *testing.T, s *scene) { s.setup.Registries[0] = deadRegistry(t) }, "site gd-b fail no-answer"},
		{"one member is down", func(t *testing.T, s *scene) { s.setup.Registries = append(s.setup.Registries, deadRegistry(t)) },
			"site gd-a ok, site gd-b warn no-answer, " + pulls},
		{"a proxy has no registry behind it", func(_ *testing.T, s *scene) {
			s.answers = func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) }
		}, "site gd-a fail no-answer"},
		{"the node lacks the CA", func(_ *testing.T, s *scene) { s.setup.Registries[0].CA = "" }, "site gd-a fail ca"},
		{"the clock is an hour ahead", func(_ *testing.T, s *scene) { s.now = func() time.Time { return time.Now().Add(time.Hour) } },
			"site gd-a warn clock, " + pulls},
		{"the clock is before the certificate", func(_ *testing.T, s *scene) { s.now = func() time.Time { return time.Unix(-1, 0) } },
			"site gd-a fail clock"},
		{"the runtime is down", func(_ *testing.T, s *scene) { s.fake.down = errors.New("down") }, "site gd-a ok, runtime fail runtime"},
		{"it ignores the files", func(_ *testing.T, s *scene) { s.fake.groups, s.fake.badSetting = []string{"hq"}, colon },
			"site gd-a ok, pull hq.test fail pull, settings fail config-path-colon"},
		{"a bad setting has no effect", func(_ *testing.T, s *scene) { s.fake.badSetting = colon },
			"site gd-a ok, " + pulls + ", settings warn config-path-colon"},
		{"it falls back", func(_ *testing.T, s *scene) { s.fake.groups = []string{"hq/gd", "hq"} },
			"site gd-a ok, " + pulls + ", fallback hq.test fail fallback"},
		{"it may fall back", func(_ *testing.T, s *scene) { s.fake.groups, s.setup.Forbidden = []string{"hq/gd", "hq"}, "" },
			"site gd-a ok, " + pulls},
		{"headquarters is down", func(t *testing.T, s *scene) { s.originalURL = func(string) string { return deadRegistry(t).URL } },
			"site gd-a ok, " + pulls + ", fallback hq.test unknown"},
		{"headquarters has no probe", func(_ *testing.T, s *scene) {
			s.originalURL = func(string) string { return s.setup.Registries[0].URL }
		}, "site gd-a ok, " + pulls + ", fallback hq.test unknown"},
		{"k3s has a login for headquarters", withRegistriesFile("k3s", "configs: {hq.test: {auth: {username: u}}}"),
			"configs hq.test fail configs-entry, site gd-a ok, " + pulls},
		{"RKE2 has an empty entry for a foreign name", withRegistriesFile("rke2", "configs: {foreign.test: , gd.test: {}}"),
			"configs foreign.test warn configs-entry, site gd-a ok, " + pulls},
		{"k3s needs the entry for an endpoint",
			withRegistriesFile("k3s", "{mirrors: {hq.test: {endpoint: ['https://hq.test']}}, configs: {hq.test: {}}}"),
			"site gd-a ok, " + pulls},
		{"registries.yaml is damaged", withRegistriesFile("k3s", "configs: {"), "configs warn unproven, site gd-a ok, " + pulls},
		{"Harbor without a login", func(t *testing.T, s *scene) { s.useHarbor(t) }, "site gd-a ok, pull warn unproven"},
		{"Harbor and a bad setting", func(t *testing.T, s *scene) { s.useHarbor(t); s.fake.badSetting = colon },
			"site gd-a ok, pull warn unproven, settings fail config-path-colon"},
		{"Harbor with a login", func(t *testing.T, s *scene) { s.useHarbor(t); s.User, s.Password = "u", "secret" },
			"site gd-a ok, pull hq.test ok, pull foreign.test warn unproven"},
		{"Harbor and a wrong password", func(t *testing.T, s *scene) { s.useHarbor(t); s.User, s.Password = "u", "wrong" },
			"site gd-a ok, login u fail password"},
		{"Harbor and a narrow account", func(t *testing.T, s *scene) { s.useHarbor(t); s.User, s.Password = "narrow", "secret" },
			"site gd-a ok, pull fail password"},
		{"Harbor and a private mapped project", func(t *testing.T, s *scene) {
			s.useHarbor(t)
			s.setup.Registries[0].Foreign = map[string]string{"foreign.test": "hub/fanout-probe"}
		}, "site gd-a ok, pull warn unproven, login foreign.test fail node-login"},
		{"a wrong password before logins are required", func(_ *testing.T, s *scene) {
			s.User, s.Password = "u", "wrong"
			s.answers = func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get(probe.NodeLoginHeader) != "" {
					w.WriteHeader(http.StatusForbidden)
				}
			}
		}, "site gd-a ok, login u fail password"},
		{"the script has not seen the new secret", func(t *testing.T, s *scene) {
			file := filepath.Join(s.root, mirror.SecretFile)
			must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte("secret"), 0o600)))
			s.setup.Account = "nodes"
		}, "site gd-a ok, login nodes fail password"},
		{"only pods have a login", func(_ *testing.T, s *scene) { s.fake.lacksLogin, s.User, s.Password = true, "u", "secret" },
			"site gd-a ok, " + pulls + ", login foreign.test fail node-login"},
		{"the site lacks the pause image", func(_ *testing.T, s *scene) { s.fake.pause = "foreign.test/pause:3" },
			"site gd-a ok, " + pulls + ", pause image fail pause-image"},
		{"the pause image is from elsewhere", func(_ *testing.T, s *scene) { s.fake.pause = "other.test/pause:3" }, "site gd-a ok, " + pulls},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("DOCKER_CONFIG", t.TempDir())
			s := newScene(t)
			tt.change(t, s)
			s.run(t.Context())
			var got []string
			for _, c := range s.results {
				got = append(got, strings.TrimSpace(c.Name+" "+c.State+" "+c.Cause))
			}
			doc := view.Node{Checks: s.results}
			if got := strings.Join(got, ", "); got != tt.want {
				t.Errorf("got %s, want %s:\n%s", got, tt.want, doc.Text(view.Style{}))
			}
			if doc.Failed() && !strings.Contains(doc.Text(view.Style{}), "What to do") {
				t.Errorf("a failure has no fix:\n%s", doc.Text(view.Style{}))
			}
			if len(s.fake.images) > 0 {
				t.Errorf("the node still has %v", s.fake.images)
			}
		})
	}
}

// stuckRuntime never finishes a pull.
type stuckRuntime struct{ cri }

func (stuckRuntime) pull(ctx context.Context, _ string, _ login) error {
	<-ctx.Done()
	return errors.New("canceled")
}

func TestPull_TakesTooLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, began := checker{runtime: stuckRuntime{}}, time.Now()
		p := c.failedPullProblem(testImage{}, c.pullAndRemove(t.Context(), "hq.test/app:1", login{}), nil)
		if took := time.Since(began); p.cause != "slow" || took != pullTimeout {
			t.Errorf("after %s: %+v", took, p)
		}
	})
}

func TestCheck_NeedsASetup(t *testing.T) {
	o := Options{root: t.TempDir()}
	if _, err := Check(t.Context(), o); err == nil || !strings.Contains(err.Error(), "not set up") {
		t.Errorf("without a file: %v", err)
	}
	file := filepath.Join(o.root, mirror.SetupFile("k3s"))
	must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte("group: hq"), 0o600)))
	if _, err := Check(t.Context(), o); err == nil || !strings.Contains(err.Error(), "k3s.setup is damaged") {
		t.Errorf("with half a file: %v", err)
	}
}

func TestUnreachable_UnknownName(t *testing.T) {
	err := &net.OpError{Op: "dial", Err: &net.DNSError{Name: "gd.test", IsNotFound: true}}
	if p := unreachableProblem(mirror.Registry{}, err); p.cause != "dns" || !strings.Contains(p.fix, "gd.test") {
		t.Errorf("got %+v", p)
	}
}

func TestVerify(t *testing.T) {
	ca, dir := filepath.Join(t.TempDir(), "ca"), t.TempDir()
	must(t, identity.InitCA(ca, "example.com"))
	must(t, identity.Issue(ca, identity.ID{Group: "hq", Site: "hq-a"}, identity.IssueOptions{OutDir: dir, IPs: []net.IP{{127, 0, 0, 1}}}))
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, identity.CertFile), filepath.Join(dir, identity.KeyFile))
	must(t, err)
	authority, err := os.ReadFile(filepath.Join(dir, identity.CACertFile))
	must(t, err)
	roots, none := x509.NewCertPool(), x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	now, early, late := time.Now(), pair.Leaf.NotBefore.Add(-time.Hour), pair.Leaf.NotAfter.Add(time.Hour)
	for i, tt := range []struct {
		host       string
		roots      *x509.CertPool
		node, site time.Time
		want       string
	}{
		{"127.0.0.1", roots, now, now, ""},
		{"127.0.0.1", roots, now, late, ""},
		{"127.0.0.1", roots, early, now, "clock"},
		{"127.0.0.1", roots, late, now, "clock"},
		{"127.0.0.1", roots, late, late, "certificate"},
		{"gd.test", roots, now, now, "certificate"},
		{"127.0.0.1", none, now, now, "ca"},
		{"127.0.0.1", none, early, now, "ca"},
	} {
		if got := causeOf(verifyChain([]*x509.Certificate{pair.Leaf}, tt.host, tt.roots, tt.node, tt.site)); got != tt.want {
			t.Errorf("case %d: got %q, want %q", i, got, tt.want)
		}
	}
}

func causeOf(p *problem) string {
	if p == nil {
		return ""
	}
	return p.cause
}

func TestBadContainerdSetting(t *testing.T) {
	const (
		v1     = "[plugins.\"io.containerd.grpc.v1.cri\".registry]\n"
		v2     = "[plugins.'io.containerd.grpc.v1.cri']\n[plugins.'io.containerd.cri.v1.images'.registry]\n"
		ours   = "config_path = '/etc/containerd/certs.d/'\n"
		list   = "config_path = '/etc/containerd/certs.d:/etc/docker/certs.d'\n"
		mirror = "mirrors.'docker.io'.endpoint = ['https://mirror.test']\n"
	)
	for dump, want := range map[string]string{
		v1 + ours + "mirrors = {}":  "",
		v2 + ours:                   "",
		v1 + list:                   "",
		v2 + list:                   "config-path-colon",
		v1 + "config_path = ''":     "config-path",
		v2 + "config_path = '/etc'": "config-path",
		v1 + mirror:                 "registry-mirrors",
		v2 + ours + mirror:          "registry-mirrors",
		"disabled_plugins = ['io.containerd.grpc.v1.cri']\n" + v2 + ours: "cri-disabled",
		"no TOML": "",
	} {
		if got := causeOf(badContainerdSetting([]byte(dump), "config.toml")); got != want {
			t.Errorf("got %q, want %q for:\n%s", got, want, dump)
		}
	}
}

func TestBadDockerSetting(t *testing.T) {
	store := [][2]string{{"driver-type", "io.containerd.snapshotter.v1"}}
	for _, tt := range []struct {
		info dockerInfo
		want string
	}{
		{dockerInfo{ServerVersion: "29.0.1", DriverStatus: store}, ""},
		{dockerInfo{ServerVersion: "dev", DriverStatus: store}, ""},
		{dockerInfo{ServerVersion: "27.5.1", DriverStatus: store}, "old-runtime"},
		{dockerInfo{ServerVersion: "28.2.2", DriverStatus: [][2]string{{"Backing Filesystem", "extfs"}}}, "classic-store"},
	} {
		if got := causeOf(tt.info.badSetting()); got != tt.want {
			t.Errorf("%+v: got %q, want %q", tt.info, got, tt.want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("{group: hq, names: [a], registries: [{site: a}]}"))
	f.Add([]byte("[plugins.'io.containerd.cri.v1.images'.registry]\nconfig_path = ':'"))
	f.Add([]byte("{mirrors: {a: {endpoint: ['https://b']}}, configs: {a: {}}}"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if names, _ := mirror.HostsWithFallback(data, []string{"a"}); len(names) > 1 {
			t.Errorf("one name has the entries %v", names)
		}
		if setup, err := parseSetup(data); err == nil && len(setup.Registries) == 0 {
			t.Error("a setup without a registry is accepted")
		}
		if p := badContainerdSetting(data, "config.toml"); p != nil && p.fix == "" {
			t.Errorf("%s has no fix", p.cause)
		}
	})
}
