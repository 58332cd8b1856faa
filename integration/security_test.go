package integration

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/remote"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/identity"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// hostile is a tree with TLS, roles and grants, and an authority that issues certificates to its enemies.
type hostile struct {
	sites map[string]*site
	issue func(args ...string) string
}

const hostileRoles = `apiVersion: fanout/v1
kind: Access
metadata: {name: default}
spec:
  bindings:
  - {role: admin, users: [alice]}
  - {role: operator, users: [bob], groups: ["hq/gd/**"]}
  - {role: publisher, users: [ci], repositories: ["app/**"]}
  - {role: approver, users: [ci, hq/ci]}
  grants:
  - {groups: ["hq/gd/**"], repositories: ["app/**"]}
`

// attacks tries each row of the table in pkg/access/DESIGN.md, named by its first two cells.
var attacks = map[string]func(t *testing.T, h *hostile){
	"outsider: connect to an agent":                                             outsiderConnects,
	"stolen site: run commands at headquarters":                                 siteRunsCommands,
	"stolen site: speak for another group":                                      siteSpeaksForAnother,
	"stolen site: receive images that its group does not get":                   siteReadsEverything,
	"operator of a region: change images, or another region":                    operatorGoesFurther,
	"publisher: change images of others, or approve their own rollout":          publisherGoesFurther,
	"author of a plan: make headquarters fetch addresses inside of its network": planFetches,
	"stolen province: give its cities another image":                            provinceAttacks,
	"thief of a certificate: use it after it is revoked":                        revokedGoesOn,
	"malicious registry: deliver other content under a digest":                  registryLies,

	"client in a city's network: read a private layer through a public repository, or with another region's account": clientReadsPrivateLayer,
	"stolen province: open a private project at its cities, or add a pull account":                                   provinceOpensProject,
}

func TestSecurity_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	issue, issued := newAuthority(t), map[string]string{}
	h := &hostile{issue: func(args ...string) string { // once for each name, because it takes a process
		name := strings.Join(args, " ")
		if issued[name] == "" {
			issued[name] = issue(args...)
		}
		return issued[name]
	}}
	site := func(name, group, more string) spec {
		return spec{name: name, group: group, extra: tlsConfig(h.issue("--group", group, "--site", name)) + more}
	}
	h.sites = start(t, site("hq-a", "hq", "rollouts: {checks: [\"https://metrics.example.com\"]}\n"), site("gd-a", "hq/gd", ""), site("sz-a", "hq/gd/sz", ""))
	roles := filepath.Join(t.TempDir(), "roles.yaml")
	if err := os.WriteFile(roles, []byte(hostileRoles), 0o600); err != nil {
		t.Fatal(err)
	}
	eventually(t, "roles apply", func() error {
		if out, code := h.as("alice", "hq-a", "access", "apply", "-f", roles); code != 0 {
			return errors.New(string(out))
		}
		return nil
	})
	for _, name := range []string{"gd-a", "sz-a"} {
		eventually(t, "roles apply at "+name, func() error {
			if out, _ := h.as("alice", name, "access", "list"); !strings.Contains(string(out), "publisher") {
				return errors.New(string(out))
			}
			return nil
		})
	}
	eventually(t, "headquarters reaches the city", func() error {
		if out, code := h.as("alice", "hq-a", "thaw", "hq/gd/sz"); code != 0 { // it changes nothing
			return errors.New(string(out))
		}
		return nil
	})
	rows := securityRows(t)
	for row, attack := range attacks {
		if !rows[row] {
			t.Errorf("pkg/access/DESIGN.md has no row %q", row)
		}
		t.Run(row, func(t *testing.T) { attack(t, h) })
	}
	for row := range rows {
		if attacks[row] == nil {
			t.Errorf("nobody tries the row %q of pkg/access/DESIGN.md", row)
		}
	}
}

// securityRows returns the first two cells of each row of the table of attacks.
func securityRows(t *testing.T) map[string]bool {
	t.Helper()
	page, err := os.ReadFile("../pkg/access/DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, found := strings.Cut(string(page), "| who | tries to | what stops them |\n|---|---|---|\n")
	if !found {
		t.Fatal("pkg/access/DESIGN.md has no table of attacks")
	}
	rows := map[string]bool{}
	for line := range strings.Lines(table) {
		cells := strings.Split(line, " | ")
		if len(cells) != 3 {
			break
		}
		rows[strings.TrimPrefix(cells[0], "| ")+": "+cells[1]] = true
	}
	return rows
}

// as runs fanoutctl at a site with the certificate of a user.
func (h *hostile) as(user, site string, args ...string) ([]byte, int) {
	return h.sites[site].ctl(append(userFlags(h.issue("--user", user)), args...)...)
}

// refused fails unless a command fails with a text.
func (h *hostile) refused(t *testing.T, user, site, text string, args ...string) {
	t.Helper()
	id := []string{"--user", user}
	if i := strings.LastIndexByte(user, '/'); i > 0 {
		id = []string{"--group", user[:i], "--user", user[i+1:]}
	}
	args = append(append(userFlags(h.issue(id...)), "--server", h.sites[site].fabric), args...)
	if out, err := exec.CommandContext(t.Context(), filepath.Join(binaries, "fanoutctl"), args...).CombinedOutput(); err == nil || !strings.Contains(string(out), text) {
		t.Errorf("%s at %s, %v: %v, %s; want %q", user, site, args, err, out, text)
	}
}

func outsiderConnects(t *testing.T, h *hostile) {
	for name, conn := range map[string]adminv1.AdminServiceClient{
		"no certificate":    adminv1.NewAdminServiceClient(dialAs(t, h.sites["hq-a"].fabric, nil)),
		"another authority": adminv1.NewAdminServiceClient(dialAs(t, h.sites["hq-a"].fabric, certificate(t, newAuthority(t)("--user", "alice")))),
	} {
		if _, err := conn.Version(t.Context(), &adminv1.VersionRequest{}); status.Code(err) != codes.Unavailable {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func siteRunsCommands(t *testing.T, h *hostile) {
	city := adminv1.NewAdminServiceClient(dialAs(t, h.sites["hq-a"].fabric, certificate(t, h.issue("--group", "hq/gd/sz", "--site", "sz-a"))))
	for name, call := range map[string]func() error{
		"unpublish": func() error {
			_, err := city.Unpublish(t.Context(), &adminv1.UnpublishRequest{Ref: "app/web:1"})
			return err
		},
		"promote": func() error {
			_, err := city.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"app/web:1"}})
			return err
		},
		"read": func() error { _, err := city.Conflicts(t.Context(), &adminv1.ConflictsRequest{}); return err },
	} {
		if err := call(); status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func siteSpeaksForAnother(t *testing.T, h *hostile) {
	for name, dir := range map[string]string{
		"a city for the province":       h.issue("--group", "hq/gd/sz", "--site", "sz-a"),
		"a user certificate of a group": h.issue("--group", "hq/gd", "--user", "mallory"),
	} {
		stream, err := treev1.NewTreeServiceClient(dialAs(t, h.sites["hq-a"].fabric, certificate(t, dir))).Attach(t.Context())
		if err == nil {
			hello := &treev1.Hello{Group: "hq/gd", Site: "gd-a", Demand: &catalogv1.Scope{}}
			err = stream.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Hello{Hello: hello}})
			if err == nil || errors.Is(err, io.EOF) { // if the agent has already refused the call, Recv has the reason
				_, err = stream.Recv()
			}
		}
		if code := status.Code(err); code != codes.PermissionDenied && code != codes.FailedPrecondition {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func siteReadsEverything(t *testing.T, h *hostile) {
	hq, city := h.sites["hq-a"], h.sites["sz-a"] // the city subscribes to everything
	secret := push(t, hq, "secret/plans:1", image(t, 1<<10, 1))
	allowed := push(t, hq, "app/shop:1", image(t, 1<<10, 1))
	waitServes(t, city, "app/shop:1", allowed)
	h.refused(t, "bob", "sz-a", "not in the catalog", "where", "secret/plans:1")
	for _, s := range []*site{city, h.sites["gd-a"]} {
		if err := checkServes(t, s, "secret/plans:1", secret); err == nil {
			t.Errorf("%s shows it", s.name)
		}
	}
}

func operatorGoesFurther(t *testing.T, h *hostile) {
	if out, code := h.as("bob", "gd-a", "tree"); code != 0 {
		t.Errorf("in the own region: exit %d, %s", code, out)
	}
	h.refused(t, "bob", "hq-a", "role publisher", "unpublish", "app/web:1")
	for _, other := range []string{"hq", "hq/hn"} {
		h.refused(t, "bob", "hq-a", "role operator", "freeze", other, "--reason", "x", "--until", "1h")
	}
	for _, args := range [][]string{{"freeze", "hq/gd/sz", "--reason", "x", "--until", "1h"}, {"thaw", "hq/gd/sz"}} {
		if out, code := h.as("bob", "hq-a", args...); code != 0 {
			t.Errorf("%v in the own region: exit %d, %s", args, code, out)
		}
	}
	h.refused(t, "bob", "hq-a", "role viewer", "tree", "hq")
	for _, other := range []string{"hq", "hq/hn"} {
		h.refused(t, "bob", "hq-a", "role viewer", "where", "app/web:1", "--group", other)
	}
	h.refused(t, "bob", "hq-a", "role admin", "access", "delete")
}

func publisherGoesFurther(t *testing.T, h *hostile) {
	hq := h.sites["hq-a"]
	push(t, hq, "base/os:1", image(t, 1<<10, 1))
	push(t, hq, "app/own:1", image(t, 1<<10, 1))
	h.refused(t, "ci", "hq-a", "for repository base/os", "unpublish", "base/os:1")
	h.refused(t, "ci", "hq-a", "for repository base/os", "promote", "app/own:1", "--to", "base/os", "--yes")
	gated := filepath.Join(t.TempDir(), "plan.yaml")
	if err := os.WriteFile(gated, []byte("apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec: {waves: [{name: all, groups: ['**'], gates: {before: [{approval: {}}]}}]}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	out, code := h.as("ci", "hq-a", "promote", "app/own:1", "--plan", gated, "--yes", "-o", "json")
	var started struct {
		ID string `json:"id"`
	}
	if err := json.Unmarshal(out, &started); code != 0 || err != nil || started.ID == "" {
		t.Fatalf("promote: exit %d, %v, %s", code, err, out)
	}
	h.refused(t, "ci", "hq-a", "another person has to approve", "rollout", "approve", started.ID)
	h.refused(t, "hq/ci", "hq-a", "may be the same person as hq/ci", "rollout", "approve", started.ID)
	h.refused(t, "ci", "hq-a", "role operator", "rollout", "rollback", started.ID, "--frozen", "--yes")
	if out, code := h.as("alice", "hq-a", "rollout", "approve", started.ID); code != 0 {
		t.Errorf("another person: exit %d, %s", code, out)
	}
}

func planFetches(t *testing.T, h *hostile) {
	var asked atomic.Int64
	inside := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Add(1) }))
	defer inside.Close()
	push(t, h.sites["hq-a"], "app/checked:1", image(t, 1<<10, 1))
	file := filepath.Join(t.TempDir(), "plan.yaml")
	text := "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec: {waves: [{name: all, groups: ['**'], gates: {before: [{check: {url: '" + inside.URL + "'}}]}}]}\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	h.refused(t, "alice", "hq-a", "rollouts.checks", "promote", "app/checked:1", "--plan", file, "--yes")
	if asked.Load() > 0 {
		t.Error("headquarters asked the address")
	}
}

func registryLies(t *testing.T, _ *hostile) {
	var link *proxy
	sites := start(t, spec{name: "hq-a", group: "hq", registry: true, laid: func(s *site) {
		link = newProxy(t, s.reg)
		s.extra = "registry: {type: oci, url: \"http://" + link.addr + "\"}\n"
	}}, spec{name: "gd-a", group: "hq/gd"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	altered := link.alter(-1)
	img := markedImage(t, 64<<10)
	lie := push(t, hq, "app/lie:1", img)
	eventually(t, "the registry has sent other content", func() error {
		if altered.Load() == 0 {
			return errors.New("not yet")
		}
		return nil
	})
	waitServes(t, gd, "app/other:1", push(t, hq, "app/other:1", image(t, 1<<10, 1)))
	if err := checkServes(t, gd, "app/lie:1", lie); err == nil {
		t.Error("the site shows the image")
	}
	link.heal()
	waitComplete(t, gd, "app/lie", "1", lie)
}

func provinceAttacks(t *testing.T, h *hostile) {
	t.Run("signed records", func(t *testing.T) { provinceAlters(t, h) })
	t.Run("other records", func(t *testing.T) { provinceLies(t, h) })
}

// provinceAlters plays the province with its own certificate. The city has followed the real one before.
func provinceAlters(t *testing.T, h *hostile) {
	keys := filepath.Join(t.TempDir(), "trust")
	if out, err := exec.CommandContext(t.Context(), filepath.Join(binaries, "fanoutctl"), "trust", "init", "--dir", keys).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	signed := func(name, group, more string) spec {
		return spec{name: name, group: group, extra: tlsConfig(h.issue("--group", group, "--site", name)) + "trust: {root: " + keys + "/root.pub" + more + "}\n"}
	}
	sites := start(t, signed("hq-a", "hq", ", key: "+keys+"/signing.key"), signed("gd-a", "hq/gd", ""))
	hq, gd := sites["hq-a"], sites["gd-a"]
	right := newGate(t, gd.fabric)
	var stolen atomic.Bool
	var evil *catalogv1.Descriptor
	thief := &invalidParent{answer: func(hello *treev1.Hello, stream attachStream) error {
		if !stolen.Load() {
			return nil
		}
		w := welcome(hello)
		w.GetWelcome().Group, w.GetWelcome().Site = "hq/gd", "gd-a"
		if err := stream.Send(w); err != nil {
			return err
		}
		rec := record(hello.GetPosition().GetRevision() + 1)
		rec.Repository, rec.Tag, rec.Target = "app/web", "1", evil
		if err := stream.Send(records(hello, 1, &treev1.Records{Records: []*catalogv1.Record{rec}})); err != nil {
			return err
		}
		<-stream.Context().Done()
		return nil
	}}
	dir := h.issue("--group", "hq/gd", "--site", "gd-a")
	province, err := identity.Load(identity.Files{Cert: dir + "/tls.crt", Key: dir + "/tls.key", CA: dir + "/ca.crt"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	city := prepareSite(t, gd, signed("sz-a", "hq/gd/sz", ", records: signed"))
	city.parents = []string{thief.serve(t, grpc.Creds(credentials.NewTLS(province.ServerTLS()))), right.addr}
	city.start()
	t.Cleanup(city.stop)
	digest := push(t, hq, "app/web:1", image(t, 1<<10, 1))
	other := image(t, 1<<10, 1)
	waitServes(t, city, "app/web:1", digest)
	waitServes(t, city, "app/other:1", push(t, hq, "app/other:1", other))
	found, err := remote.Head(reference(t, hq, "app/other:1"))
	if err != nil {
		t.Fatal(err)
	}
	evil = &catalogv1.Descriptor{MediaType: string(found.MediaType), Digest: found.Digest.String(), Size: found.Size}
	stolen.Store(true)
	right.set(true)
	eventually(t, "the city refuses the record", func() error {
		out, _ := city.ctl(append(userFlags(h.issue("--user", "alice")), "why", "app/web:1", "sz-a", "-o", "json")...)
		if !strings.Contains(string(out), "record-unsigned") {
			return errors.New(string(out))
		}
		return nil
	})
	if err := checkServes(t, city, "app/web:1", digest); err != nil {
		t.Errorf("the city shows another image: %v", err)
	}
}

func revokedGoesOn(t *testing.T, h *hostile) {
	stolen := userFlags(h.issue("--user", "mallory"))
	if out, code := h.sites["gd-a"].ctl(append(stolen, "version")...); code != 0 {
		t.Fatalf("before: exit %d, %s", code, out)
	}
	if out, code := h.as("alice", "hq-a", "ca", "revoke", "user", "mallory"); code != 0 {
		t.Fatalf("revoke: exit %d, %s", code, out)
	}
	eventually(t, "the province refuses the certificate", func() error {
		out, _ := h.sites["gd-a"].ctl(append(stolen, "access", "list")...)
		if len(out) > 0 {
			return errors.New(string(out))
		}
		return nil
	})
}
