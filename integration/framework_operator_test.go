// This file has agents on loopback addresses that are set up with init and join.

package integration

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// machine is a loopback address of its own, on which fanout runs as on a new machine.
type machine struct {
	t    *testing.T
	host string
	dir  string
	// installed is the directory of the programs, and the only one in PATH; without it, they are those of this test.
	installed string
	process   *os.Process // of the last agent
}

func (m *machine) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	if m.installed == "" {
		return exec.CommandContext(ctx, filepath.Join(binaries, program), args...)
	}
	cmd := exec.CommandContext(ctx, filepath.Join(m.installed, program), args...)
	cmd.Dir, cmd.Env = m.dir, []string{"PATH=" + m.installed}
	return cmd
}

func (m *machine) flags() []string {
	return []string{"--host", m.host, "--dir", filepath.Join(m.dir, "etc"), "--data-dir", filepath.Join(m.dir, "data")}
}

// run runs a program to its end.
func (m *machine) run(home, program string, args ...string) (string, error) {
	cmd := m.command(m.t.Context(), program, args...)
	cmd.Env = append(cmd.Environ(), "HOME="+home, "XDG_CONFIG_HOME=", "USER=alice")
	var errs bytes.Buffer
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s %v: %w: %s", program, args, err, errs.String())
	}
	return string(out), err
}

// agent runs fanoutd until the test ends, or the returned function is called.
func (m *machine) agent(args ...string) (end func()) {
	ctx, stop := context.WithCancel(context.Background())
	cmd := m.command(ctx, "fanoutd", args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	var log bytes.Buffer
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	m.process = cmd.Process
	end = sync.OnceFunc(func() {
		stop()
		_ = cmd.Wait()
		if m.t.Failed() {
			m.t.Logf("log of %s:\n%s", m.host, log.String())
		}
	})
	m.t.Cleanup(end)
	return end
}

// initAtTerminal starts "fanoutctl init" in a shell, which says how the command ended and whether the terminal shows
// what is typed.
func (m *machine) initAtTerminal(home string) *typist {
	args := append([]string{"-c", `trap : INT; "$@"; echo "exit $?"; stty -a`, "sh", filepath.Join(binaries, "fanoutctl"), "init"}, m.flags()...)
	cmd := exec.Command("sh", args...)
	cmd.Env = append(os.Environ(), "HOME="+home, "XDG_CONFIG_HOME=", "USER=alice")
	return atTerminal(m.t, cmd)
}

// operated is a tree whose operator follows docs/operate/members.md and docs/operate/backup.md.
type operated struct {
	t                    *testing.T
	subnet, home, manual string
	sites                map[string]*machine
	stop                 map[string]func()
}

// newOperated returns an empty tree whose operator reads some pages of the manual.
func newOperated(t *testing.T, pages ...string) *operated {
	o := &operated{t: t, subnet: fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250)), home: t.TempDir(),
		sites: map[string]*machine{}, stop: map[string]func(){}}
	for _, page := range pages {
		text, err := os.ReadFile(filepath.Join("..", "docs", page))
		o.must(err)
		o.manual += string(text)
	}
	return o
}

func (o *operated) initHeadquarters() {
	hq := o.at("hq-a")
	_, err := hq.run(o.home, "fanoutctl", append([]string{"init", "--site", "hq-a"}, hq.flags()...)...)
	o.must(err)
	o.start("hq-a")
}

func (o *operated) must(err error) {
	o.t.Helper()
	if err != nil {
		o.t.Fatal(err)
	}
}

func (o *operated) at(site string) *machine {
	if o.sites[site] == nil {
		o.sites[site] = &machine{t: o.t, host: fmt.Sprintf("%s.%d", o.subnet, len(o.sites)+1), dir: o.t.TempDir()}
	}
	return o.sites[site]
}

func (o *operated) path(site, name string) string { return filepath.Join(o.at(site).dir, name) }

func (o *operated) start(site string) {
	o.stop[site] = o.at(site).agent("--config", o.path(site, "etc/fanoutd.yaml"))
}

// kill ends an agent before it can tell the others.
func (o *operated) kill(site string) {
	o.must(o.at(site).process.Kill())
	o.stop[site]()
}

// commands returns the commands below a heading of the manual, with the paths of this test.
func (o *operated) commands(heading string) (lines []string) {
	_, text, _ := strings.Cut(o.manual, "# "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n#")
	text = strings.NewReplacer("/backup", o.home, "/etc/fanout", o.path("hq-a", "etc")).Replace(text)
	return regexp.MustCompile(`(?m)^ *(fanoutctl|mkdir|mv) .*`).FindAllString(text, -1)
}

func (o *operated) try(site, line string) (string, error) {
	return o.at(site).run(o.home, "fanoutctl", append(strings.Fields(line)[1:], "--server", "unix:"+o.path(site, "data/fanoutd.sock"))...)
}

// ctl runs a command until it succeeds and prints some words.
func (o *operated) ctl(site, line string, words ...string) (out string) {
	o.t.Helper()
	eventually(o.t, line, func() (err error) {
		out, err = o.try(site, line)
		return errors.Join(err, checkContains(out, words...))
	})
	return out
}

// finds waits until doctor says something, whatever its exit code.
func (o *operated) finds(site, text string) {
	o.t.Helper()
	eventually(o.t, "doctor at "+site, func() error {
		out, err := o.try(site, "fanoutctl doctor -o json")
		return checkContains(fmt.Sprint(out, err), text)
	})
}

func (o *operated) join(site, createToken string) {
	o.stop[site] = o.at(site).agent(append(strings.Fields(o.ctl("hq-a", createToken))[1:], o.at(site).flags()...)...)
	o.ctl("hq-a", "fanoutctl tree", fmt.Sprintf("%d sites: %[1]d synced", len(o.sites)))
}

func (o *operated) ref(site, tag string) name.Reference {
	ref, err := name.ParseReference(o.at(site).host+":5000/team/app:"+tag, name.Insecure)
	o.must(err)
	return ref
}

func (o *operated) push(tag string) {
	o.must(remote.Write(o.ref("hq-a", tag), image(o.t, 1<<10, 1)))
}

func (o *operated) waitServes(site, tag string, want bool) {
	o.t.Helper()
	eventually(o.t, fmt.Sprintf("%s shows %s: %t", site, tag, want), func() error {
		if _, err := remote.Head(o.ref(site, tag)); (err == nil) != want {
			return errors.Join(errors.New("not yet"), err)
		}
		return nil
	})
}

func (o *operated) backUp() {
	line := o.commands("Back up headquarters")[0] + " --config "
	for site, want := range map[string]string{"gd-a": "not headquarters", "hq-a": "only the agent on this machine"} {
		_, err := o.try("gd-a", line+o.path(site, "etc/fanoutd.yaml"))
		o.must(checkContains(fmt.Sprint(err), want))
	}
	o.ctl("hq-a", line+o.path("hq-a", "etc/fanoutd.yaml"))
	if info, err := os.Stat(filepath.Join(o.home, "headquarters.tar")); err != nil || info.Mode() != 0o600 {
		o.t.Errorf("the backup: %v, %v", info, err)
	}
	o.finds("hq-a", "less than 1 hour old")
	o.stop["hq-a"]() // so that no file changes during the copy
	o.must(os.CopyFS(filepath.Join(o.home, "registry"), os.DirFS(o.path("hq-a", "data/registry"))))
	o.start("hq-a")
	o.ctl("hq-a", "fanoutctl tree", "5 synced")
}

func (o *operated) restore() {
	o.stop["hq-a"]()
	o.must(os.RemoveAll(o.at("hq-a").dir))
	steps := o.commands("Restore headquarters on a new machine")
	o.ctl("hq-a", steps[0]+" --dir "+o.path("hq-a", "etc"))
	if _, err := os.Stat(o.path("hq-a", "etc/trust/root.key")); !errors.Is(err, fs.ErrNotExist) {
		o.t.Errorf("the backup has root.key: %v", err)
	}
	o.must(os.CopyFS(o.path("hq-a", "data/registry"), os.DirFS(filepath.Join(o.home, "registry"))))
	o.start("hq-a")
	o.ctl("hq-a", steps[1]+" --dry-run", "hq/gd", "hq/hn", "team/app:2")
	o.ctl("hq-a", steps[1]+" --yes", "The restore is finished")
	o.ctl("hq-a", "fanoutctl images", "team/app:2")
	o.ctl("hq-a", "fanoutctl token create --user alice") // the authority is back
}

func (o *operated) restartWith(site, programs string) {
	o.stop[site]()
	o.at(site).installed = programs
	_, err := o.at(site).run(o.home, "fanoutd", "--config", o.path(site, "etc/fanoutd.yaml"), "--check")
	o.must(err)
	o.start(site)
}

func (o *operated) upgrade(sites ...string) {
	for _, site := range sites {
		o.restartWith(site, binaries)
		eventually(o.t, site+" is at the newest feature level", func() error {
			out, err := o.try(site, "fanoutctl member list -o json")
			var group struct{ FeatureLevel uint32 }
			err = cmp.Or(err, json.Unmarshal([]byte(out), &group))
			if err == nil && group.FeatureLevel != catalog.FeatureLevel {
				return fmt.Errorf("level %d", group.FeatureLevel)
			}
			return err
		})
	}
}

// moveDatabases stops an agent, and runs commands of the manual in its data directory.
func (o *operated) moveDatabases(site string) {
	lines := o.commands("Move the databases away")
	if len(lines) == 0 {
		o.t.Fatal("the manual has no commands that move the databases away")
	}
	o.stop[site]()
	for _, line := range lines {
		words := strings.Fields(strings.ReplaceAll(line, "/var/lib/fanoutd", o.path(site, "data")))
		o.must(exec.CommandContext(o.t.Context(), words[0], words[1:]...).Run())
	}
}

func (o *operated) takeCityBack(programs string) {
	o.moveDatabases("city")
	o.restartWith("city", programs)
}

func (o *operated) takeHeadquartersBack(programs string) {
	steps := o.commands("Headquarters")
	o.ctl("hq-a", "fanoutctl ca revoke user mallory")
	o.ctl("hq-a", steps[0])
	o.moveDatabases("hq-a")
	file := o.path("hq-a", "etc/fanoutd.yaml")
	text, err := os.ReadFile(file)
	o.must(err)
	o.must(os.WriteFile(file, append(text, "publish: {existing: ignore}\n"...), 0o600))
	o.restartWith("hq-a", programs)
	o.ctl("hq-a", steps[1])
	o.ctl("hq-a", "fanoutctl access list", "mallory")
}
