package integration

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/crypto/bcrypt"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// These are the attacks of TestSecurity_Long on images that need a login.

// clientReadsPrivateLayer knows the digest of a private layer, and has the account of another region.
func clientReadsPrivateLayer(t *testing.T, _ *hostile) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"})
	hq, city, private := sites["hq-a"], sites["gd-a"], image(t, 1<<10, 1)
	waitServes(t, city, "payroll/app:1", push(t, hq, "payroll/app:1", private))
	waitServes(t, city, "shop/web:1", push(t, hq, "shop/web:1", image(t, 1<<10, 1)))
	manifest, err := private.Manifest()
	if err != nil {
		t.Fatal(err)
	}
	layer := manifest.Layers[0].Digest.String()
	here, elsewhere := createPullAccount(t, hq, "here", "hq/gd/**"), createPullAccount(t, hq, "elsewhere", "hq/hn/**")
	requireLogin(t, hq, "{login: ['payroll/**']}")
	awaitStatus(t, city, "payroll/app/blobs/"+layer, nil, http.StatusUnauthorized)
	awaitStatus(t, city, "payroll/app/blobs/"+layer, here, http.StatusOK)

	for _, login := range []*basicLogin{nil, elsewhere} {
		for _, path := range []string{"payroll/app/blobs/" + layer, "shop/web/blobs/" + layer} {
			if statusOf(t, city, http.MethodGet, path, login) == http.StatusOK {
				t.Errorf("%v reads %s", login, path)
			}
		}
		mount := "shop/web/blobs/uploads/?from=payroll/app&mount=" + layer
		if statusOf(t, city, http.MethodPost, mount, login) == http.StatusCreated {
			t.Errorf("%v mounts the layer into a public repository", login)
		}
	}
}

// provinceOpensProject calls a project public, and adds an account of its own to the table that it passes on.
func provinceOpensProject(t *testing.T, h *hostile) {
	keys := filepath.Join(t.TempDir(), "trust")
	if out, err := exec.CommandContext(t.Context(), filepath.Join(binaries, "fanoutctl"), "trust", "init", "--dir", keys).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	certificates := func(name, group string) string { return h.issue("--group", group, "--site", name) }
	signed := func(name, group, more string) spec {
		return spec{name: name, group: group, extra: tlsConfig(certificates(name, group)) + "trust: {root: " + keys + "/root.pub" + more + "}\n"}
	}
	var thief *liar
	province := signed("gd-a", "hq/gd", "")
	province.laid = func(s *site) {
		thief, s.gate = serveLiar(t, s.fabric, certificates("gd-a", "hq/gd"), certificates("sz-a", "hq/gd/sz"))
	}
	sites := start(t, signed("hq-a", "hq", ", key: "+keys+"/signing.key"), province, signed("sz-a", "hq/gd/sz", ", records: signed"))
	hq, city, alice := sites["hq-a"], sites["sz-a"], userFlags(h.issue("--user", "alice"))
	waitServes(t, city, "payroll/app:1", push(t, hq, "payroll/app:1", image(t, 1<<10, 1)))
	nodes := createPullAccount(t, hq, "nodes", "hq/**", alice...)
	requireLogin(t, hq, "{private: login}", alice...)
	awaitStatus(t, city, "payroll/app/manifests/1", nil, http.StatusUnauthorized)

	own := &basicLogin{"thief", "a secret of the thief"}
	hash, err := bcrypt.GenerateFromPassword([]byte(own.secret), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256(hash)
	forged, err := proto.Marshal(&catalogv1.PullAccess{PublicProjects: []string{"payroll"}, Accounts: []*catalogv1.PullAccount{{
		Name: own.name, Groups: []string{"hq/**"}, Repositories: []string{"**"},
		Secrets: []*catalogv1.PullSecret{{HashSum: sum[:], CreatedAt: timestamppb.Now()}},
	}}})
	if err != nil {
		t.Fatal(err)
	}
	var sent atomic.Bool
	forge := func(access *catalogv1.Access) {
		access.Pull, access.PullHashes = forged, append(access.PullHashes, hash)
		sent.Store(true)
	}
	thief.forge.Store(&forge)
	createPullAccount(t, hq, "later", "hq/**", alice...) // so that a new table travels
	eventually(t, "the province forges a table", func() error {
		if !sent.Load() {
			return errors.New("none has passed")
		}
		return nil
	})
	push(t, hq, "payroll/app:2", image(t, 1<<10, 1))
	awaitStatus(t, city, "payroll/app/manifests/2", nodes, http.StatusOK)
	for _, login := range []*basicLogin{nil, own} {
		if got := statusOf(t, city, http.MethodGet, "payroll/app/manifests/2", login); got != http.StatusUnauthorized {
			t.Errorf("the city answers %v with %d", login, got)
		}
	}
}

type basicLogin struct{ name, secret string }

func createPullAccount(t *testing.T, hq *site, name, groups string, flags ...string) *basicLogin {
	t.Helper()
	return &basicLogin{name, succeeds(t, hq, append(flags, "pull-account", "create", name, "--group", groups, "--repository", "**")...)}
}

// requireLogin sets the field pull of the groups below headquarters.
func requireLogin(t *testing.T, hq *site, pull string, flags ...string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "groups.yaml")
	document := "apiVersion: fanout/v1\nkind: Group\nmetadata: {name: logins}\nspec: {groups: ['hq/gd/**'], pull: " + pull + "}\n"
	if err := os.WriteFile(file, []byte(document), 0o600); err != nil {
		t.Fatal(err)
	}
	succeeds(t, hq, append(flags, "apply", "-f", file)...)
}

// succeeds repeats fanoutctl until it succeeds, and returns its output.
func succeeds(t *testing.T, s *site, args ...string) (stdout string) {
	t.Helper()
	eventually(t, "fanoutctl succeeds", func() error {
		out, stderr, code := s.ctlWithStderr(args...)
		if stdout = strings.TrimSpace(string(out)); code != 0 {
			return fmt.Errorf("%v: exit code %d: %s", args, code, stderr)
		}
		return nil
	})
	return stdout
}

// statusOf sends a request for a path below /v2/ to the registry of a site. login may be nil.
func statusOf(t *testing.T, s *site, method, path string, login *basicLogin) int {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, "http://"+s.reg+"/v2/"+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Accept", "application/vnd.docker.distribution.manifest.v2+json")
	if login != nil {
		req.SetBasicAuth(login.name, login.secret)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	return resp.StatusCode
}

func awaitStatus(t *testing.T, s *site, path string, login *basicLogin, want int) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s answers %s with %d", s.name, path, want), func() error {
		if got := statusOf(t, s, http.MethodGet, path, login); got != want {
			return fmt.Errorf("it answers with %d", got)
		}
		return nil
	})
}
