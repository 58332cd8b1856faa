package integration

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// TestInit makes a tree of three sites with certificates, roles and signed records from nothing, with the six
// commands of the README.
func TestInit(t *testing.T) {
	t.Parallel()
	subnet, home := fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250)), t.TempDir()
	at := func(n int) *machine { return &machine{t: t, host: fmt.Sprintf("%s.%d", subnet, n), dir: t.TempDir()} }
	hq := at(1)
	if _, err := hq.run(home, "fanoutctl", append([]string{"init", "--site", "hq-a"}, hq.flags()...)...); err != nil {
		t.Fatal(err)
	}
	hq.agent("--config", filepath.Join(hq.dir, "etc", "fanoutd.yaml"))
	joins := func(n int, site [2]string, flags ...string) *machine {
		t.Helper()
		var line string
		eventually(t, "a token for "+site[1], func() (err error) {
			line, err = hq.run(home, "fanoutctl", "token", "create", "--group", site[0], "--site", site[1])
			return err
		})
		args, found := strings.CutPrefix(strings.TrimSpace(line), "fanoutd ")
		if !found {
			t.Fatalf("token create printed %q", line)
		}
		m := at(n)
		m.agent(append(append(strings.Fields(args), m.flags()...), flags...)...)
		return m
	}
	other, err := net.Listen("tcp", at(2).host+":7401") // the agent there takes other ports, also for the group below
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { other.Close() })
	joins(2, [2]string{"hq/gd", "gd-a"})
	last := joins(3, [2]string{"hq/gd/sz", "sz-a"})
	ref := func(m *machine, tag string) name.Reference {
		r, err := name.ParseReference(m.host+":5000/app/web:"+tag, name.Insecure)
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	arrives := func(tag string) {
		t.Helper()
		img := image(t, 1<<12, 2)
		if err := remote.Write(ref(hq, tag), img); err != nil {
			t.Fatal(err)
		}
		want, err := img.Digest()
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "the last site shows the image "+tag, func() error {
			got, err := remote.Head(ref(last, tag))
			if err == nil && got.Digest != want {
				err = errors.New(got.Digest.String())
			}
			return err
		})
	}
	arrives("1")
	if out, err := hq.run(home, "fanoutctl", "access", "list"); err != nil || !strings.Contains(out, "admin  alice") {
		t.Errorf("access list: %v, %s", err, out)
	}
	if text, err := os.ReadFile(filepath.Join(last.dir, "etc", "fanoutd.yaml")); err != nil || !strings.Contains(string(text), "records: signed") {
		t.Errorf("the configuration of the last site: %v, %s", err, text)
	}
	// Another member of headquarters can sign records, too. It finds out what its registry is.
	own := startRegistry(t, at(4).host+":5000", "127.0.0.1:1", true)
	eventually(t, "the registry of hq-b answers", func() error { return checkRegistryAnswers(own.Listen) })
	second := joins(4, [2]string{"hq", "hq-b"}, "--registry", own.Listen)
	eventually(t, "it leads headquarters", func() error {
		if _, err := hq.run(home, "fanoutctl", "member", "lead", "hq-b"); err != nil {
			return err
		}
		out, err := hq.run(home, "fanoutctl", "tree")
		if err == nil && !strings.Contains(out, "hq-b (root)") {
			err = errors.New(out)
		}
		return err
	})
	arrives("2")
	if text, err := os.ReadFile(filepath.Join(second.dir, "etc", "fanoutd.yaml")); err != nil || checkContains(string(text), "type: oci", "url: http://"+own.Listen) != nil {
		t.Errorf("the configuration of hq-b: %v, %s", err, text)
	}
	if _, err := hq.run(home, "fanoutctl", append([]string{"init", "--site", "hq-a"}, hq.flags()...)...); err == nil || !strings.Contains(err.Error(), "not overwritten") {
		t.Errorf("init again: %v", err)
	}
}

// TestInit_CorrectedName: somebody notices after the start that the name is wrong. The data of the first name is not given to
// the second one, with which headquarters would have no root.
func TestInit_CorrectedName(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	m := &machine{t: t, host: fmt.Sprintf("127.%d.%d.1", 1+rand.IntN(250), 1+rand.IntN(250)), dir: t.TempDir()}
	config, data := filepath.Join(m.dir, "etc", "fanoutd.yaml"), filepath.Join(m.dir, "data")
	create := func(site string, more ...string) error {
		_, err := m.run(home, "fanoutctl", append(append([]string{"init", "--site", site}, m.flags()...), more...)...)
		return err
	}
	starts := func() (end func()) {
		t.Helper()
		end = m.agent("--config", config)
		eventually(t, "headquarters has a root", func() error {
			out, err := m.run(home, "fanoutctl", "tree")
			if err == nil {
				err = checkContains(out, "1 synced")
			}
			return err
		})
		return end
	}
	refused := func(err error, words ...string) {
		t.Helper()
		if err == nil {
			t.Fatal("it was accepted")
		}
		if err := checkContains(err.Error(), words...); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat(config); err == nil {
			t.Error("there is a configuration")
		}
	}
	if err := create("hq-typo"); err != nil {
		t.Fatal(err)
	}
	end := starts()
	if err := os.Remove(config); err != nil {
		t.Fatal(err)
	}
	refused(create("hq-a"), "an agent uses the data directory "+data, "stop it first")
	end()
	refused(create("hq-a"), data+" has the data of site hq-typo, which hq-a can't use", "use --site hq-typo", "another directory with --data-dir")
	_, err := m.run(home, "fanoutd", append([]string{"join", m.host + ":7400", "--group", "hq/gd", "--site", "gd-a",
		"--token", strings.Repeat("0", 32), "--authority", "sha256:" + strings.Repeat("0", 64)}, m.flags()...)...)
	refused(err, "has the data of site hq-typo, which gd-a can't use")

	if err := create("hq-typo"); err != nil { // one way out
		t.Fatal(err)
	}
	starts()()
	if err := os.Remove(config); err != nil {
		t.Fatal(err)
	}
	if err := create("hq-a", "--data-dir", filepath.Join(m.dir, "new")); err != nil { // the other one
		t.Fatal(err)
	}
	starts()
}
