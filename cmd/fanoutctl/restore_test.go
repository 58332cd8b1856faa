package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// podFiles has the files of a headquarters whose configuration is inside its dataDir. Its password is a mounted secret.
type podFiles struct {
	t            *testing.T
	data, secret string
	catalog      []byte
}

func (p *podFiles) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *podFiles) file(name string) string { return filepath.Join(p.data, "config", name) }

func newPod(t *testing.T) *podFiles { return newPodOf(t, &keeper{has: written(t)}) }

func newPodOf(t *testing.T, agent *keeper) *podFiles {
	p := &podFiles{t: t, data: t.TempDir(), secret: filepath.Join(t.TempDir(), "password"), catalog: agent.has}
	p.must(identity.InitCA(p.file("ca"), "example.com"))
	p.must(identity.Issue(p.file("ca"), identity.ID{Group: "hq", Site: "hq-0"}, identity.IssueOptions{OutDir: p.file("")}))
	p.must(os.WriteFile(p.secret+".data", []byte("secret"), 0o600))
	p.must(os.Symlink(p.secret+".data", p.secret))
	socket := strings.TrimPrefix(onSocket(t, agent), "unix:")
	p.must(os.WriteFile(p.file("fanoutd.yaml"), []byte(strings.NewReplacer("DATA", p.data, "SECRET", p.secret, "SOCKET", socket).Replace(`# ours
site: ${POD_NAME}
group: hq
dataDir: DATA
raft: {listen: "127.0.0.1:7401", members: {${POD_NAME}: "127.0.0.1:7401", hq-1: "127.0.0.2:7401"}}
fabric: {listen: "127.0.0.1:7400", socket: SOCKET}
registry: {type: oci, url: "https://registry.example.com", username: fanout, passwordFile: SECRET}
tls: {cert: DATA/config/tls.crt, key: DATA/config/tls.key, ca: DATA/config/ca.crt, trustDomain: example.com}
authority: {dir: DATA/config/ca}
publish: {existing: publish}
`)), 0o600))
	t.Setenv("POD_NAME", "hq-0")
	return p
}

// exec runs fanoutctl without a directory for temporary files.
func (p *podFiles) exec(stdin []byte, args ...string) result {
	usual := os.TempDir()
	p.t.Setenv("TMPDIR", filepath.Join(p.data, "none"))
	defer p.t.Setenv("TMPDIR", usual)
	out, errs := newLocked(), newLocked()
	code := run(p.t.Context(), args, bytes.NewReader(stdin), out, errs, func(string) string { return "" })
	return result{code, out.String(), errs.String()}
}

// lose makes a backup, and then empties the volume.
func (p *podFiles) lose() []byte {
	r := p.exec(nil, "backup", "--config", p.file("fanoutd.yaml"), "-o", "json", "-")
	if r.code != exitOK || !strings.Contains(r.err, "saved 2 records") {
		p.t.Fatalf("backup: exit %d: %s", r.code, r.err)
	}
	if left, _ := filepath.Glob(filepath.Join(p.data, "fanout-catalog-*")); len(left) > 0 {
		p.t.Errorf("left behind: %v", left)
	}
	p.must(os.RemoveAll(p.file("")))
	return []byte(r.out)
}

func (p *podFiles) refuses(r result, text string) {
	p.t.Helper()
	if _, err := os.Stat(p.file("ca")); r.code != exitFailed || !strings.Contains(r.err, text) || err == nil {
		p.t.Errorf("%+v; want %q, and no files", r, text)
	}
}

// TestRestore_FollowsTheChart: a pod of the chart refuses what it could not undo.
func TestRestore_FollowsTheChart(t *testing.T) {
	p := newPod(t)
	file, chart := filepath.Join(t.TempDir(), "backup.tar"), t.TempDir()
	p.must(os.WriteFile(file, p.lose(), 0o600))
	p.must(os.WriteFile(filepath.Join(chart, "release.yaml"), []byte("group: hq"), 0o600))
	for _, tt := range []struct{ values, want string }{
		{"publish: {existing: publish}", "config.publish.existing"},
		{"publish: {existing: ignore}", "of site hq-1 in group hq"},
	} {
		p.must(os.WriteFile(filepath.Join(chart, "fanoutd.yaml"), []byte(tt.values), 0o600))
		env := map[string]string{"FANOUT_POD_DIR": chart, "POD_NAME": "hq-1"}
		p.refuses(runWith(t.Context(), env, "restore", file, "--dir", p.data), tt.want)
	}
}

func TestRestore_InAPod(t *testing.T) {
	p := newPod(t)
	changed := time.Unix(1_700_000_000, 1e6)
	p.must(os.Chtimes(p.file("ca/ca.crt"), changed, changed))
	archive := p.lose()
	p.must(os.WriteFile(p.secret, []byte("newer"), 0o600))

	r := p.exec(archive, "restore", "-", "--dir", p.data)
	if r.code != exitOK || !strings.Contains(r.out, "restored "+p.file("fanoutd.yaml")+"\nkept "+p.secret) {
		t.Fatalf("the configuration must be the last file, and the secret stay: %+v", r)
	}
	placed, err := os.ReadFile(filepath.Join(p.data, "restore.catalog"))
	if !bytes.Equal(placed, p.catalog) || !strings.Contains(r.out, "restore --finish") {
		t.Errorf("dataDir has a catalog of %d bytes (%v): %+v", len(placed), err, r)
	}
	text, err := os.ReadFile(p.file("fanoutd.yaml"))
	p.must(err)
	cfg, err := config.Check("fanoutd.yaml", text, os.LookupEnv, config.Readable)
	p.must(err)
	if len(cfg.Raft.Members) != 1 || cfg.Publish.Existing != "ignore" || !bytes.HasPrefix(text, []byte("# ours\nsite: ${POD_NAME}\n")) {
		t.Errorf("the configuration is:\n%s", text)
	}
	_, err = identity.LoadAuthority(p.file("ca"), "example.com")
	p.must(err)
	if info, err := os.Stat(p.file("ca/ca.crt")); err != nil || !info.ModTime().Equal(changed) {
		t.Errorf("the time of the authority: %v, %v", info, err)
	}
	if info, err := os.Stat(p.file("ca/ca.key")); err != nil || info.Mode() != 0o600 {
		t.Errorf("the mode of its key: %v, %v", info, err)
	}
	if r := p.exec(archive, "restore", "-", "--dir", p.data); r.code != exitOK || strings.Contains(r.out, "restored /") {
		t.Errorf("again: %+v", r)
	}

	agent := &keeper{}
	if r := p.exec(archive, "--server", onSocket(t, agent), "catalog", "restore", "-"); r.code != exitOK || !bytes.Equal(agent.got, p.catalog) {
		t.Errorf("the agent got %d bytes, want %d: %+v", len(agent.got), len(p.catalog), r)
	}
}

func TestRestore_ReturnsThePushPassword(t *testing.T) {
	p := newPod(t)
	password := p.file("users/root/password")
	p.must(os.MkdirAll(filepath.Dir(password), 0o700))
	p.must(os.WriteFile(password, []byte("generated\n"), 0o600))

	r := p.exec(p.lose(), "restore", "-", "--dir", p.data)
	if got, err := os.ReadFile(password); string(got) != "generated\n" {
		t.Errorf("the password is %q (%v) after %+v", got, err, r)
	}
}

func TestRestore_WarnsOfAMissingAddress(t *testing.T) {
	for host, wantWarning := range map[string]bool{"127.0.0.1": false, "203.0.113.77": true} {
		p := newPod(t)
		text, err := os.ReadFile(p.file("fanoutd.yaml"))
		p.must(err)
		text = bytes.ReplaceAll(text, []byte("127.0.0.1"), []byte(host))
		p.must(os.WriteFile(p.file("fanoutd.yaml"), text, 0o600))

		r := p.exec(p.lose(), "restore", "-", "--dir", p.data)
		warned := strings.Contains(r.err, "lacks the address "+host)
		if r.code != exitOK || warned != wantWarning {
			t.Errorf("with %s: %+v", host, r)
		}
	}
}

func TestRestore_Refuses(t *testing.T) {
	p := newPod(t)
	archive := p.lose()
	p.refuses(p.exec(archive, "restore", "-", "--dir", p.data+"-other"), "use: --dir "+p.file("")+"\n")
	p.refuses(p.exec(nil, "restore", "-", "--dir", p.data), "kubectl exec needs -i")
	p.refuses(p.exec(p.catalog, "restore", "-", "--dir", p.data), `not a file from "fanoutctl backup"`)
	p.refuses(p.exec(bytes.ReplaceAll(archive, []byte("aaaaaaaa"), []byte("bbbbbbbb")), "restore", "-", "--dir", p.data), "checksum")

	agent := &keeper{}
	server := onSocket(t, agent)
	for size := 512; size <= len(archive); size += 512 {
		for _, cut := range []int{size - 1, size} {
			if cut == len(archive) {
				continue
			}
			p.refuses(p.exec(archive[:cut], "restore", "-", "--dir", p.data), "ends early")
			p.refuses(p.exec(archive[:cut], "--server", server, "catalog", "restore", "-"), "ends early")
		}
	}
	if len(agent.got) > 0 {
		t.Errorf("the agent got %d bytes of truncated backups", len(agent.got))
	}

	p.must(os.Mkdir(p.file(""), 0o700))
	p.must(os.WriteFile(p.file("tls.key"), []byte("of another site"), 0o600))
	p.refuses(p.exec(archive, "restore", "-", "--dir", p.data), "not overwritten: "+p.file("tls.key"))
}
