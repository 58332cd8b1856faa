package integration

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cheggaaa/pb/v3"
	"github.com/google/go-containerregistry/pkg/crane"

	"github.com/fanout-io/fanout/pkg/view"
)

type demoSite struct{ Name, Group, Registry, Fabric, HTTP string }

// runningDemo is a demo that has reported that it is ready.
type runningDemo struct {
	sites []demoSite
	said  string
	env   []string
	stop  func() // with Ctrl-C
}

// demoLimit is how long the whole story may take on an overloaded machine.
const demoLimit = 5 * waitLimit

// runDemo starts the demo with home as its home and its temporary directory. Its data must be in a directory of home.
func runDemo(t *testing.T, home string, args ...string) runningDemo {
	t.Helper()
	cmd := exec.Command(filepath.Join(binaries, "fanoutctl"), append([]string{"demo"}, args...)...)
	cmd.Env = append(os.Environ(), "HOME="+home, "XDG_CONFIG_HOME="+filepath.Join(home, ".config"), "TMPDIR="+home)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	defer time.AfterFunc(demoLimit, func() { _ = cmd.Process.Kill() }).Stop()
	d := runningDemo{env: cmd.Env}
	for lines := bufio.NewScanner(out); !strings.Contains(d.said, "Ctrl-C to stop the demo"); d.said += lines.Text() + "\n" {
		if !lines.Scan() {
			t.Fatalf("the demo ended, or was not ready within %s:\n%s", demoLimit, d.said)
		}
	}
	files, _ := filepath.Glob(filepath.Join(home, "*", "fabric.json"))
	if len(files) != 1 {
		t.Fatalf("fabric.json: %v", files)
	}
	var f struct{ Sites []demoSite }
	if data, err := os.ReadFile(files[0]); err != nil || json.Unmarshal(data, &f) != nil || len(f.Sites) != 9 {
		t.Fatalf("fabric.json: %v: %s", err, data)
	}
	d.says(t, "9 synced", "Every registry has demo/hello:1.0", "crane copy", "docker push", "fanoutctl --server 127.0.",
		"http://"+f.Sites[0].HTTP+"/ in a browser")
	d.sites, d.stop = f.Sites, func() {
		t.Helper()
		_ = cmd.Process.Signal(os.Interrupt)
		rest, _ := io.ReadAll(out)
		if err := cmd.Wait(); err != nil {
			t.Errorf("Ctrl-C: %v: %s", err, rest)
		}
		for _, s := range f.Sites {
			s.silent(t)
		}
	}
	return d
}

// says checks that the output has some texts, wherever its lines are broken.
func (d runningDemo) says(t *testing.T, texts ...string) {
	t.Helper()
	said := strings.Join(strings.Fields(strings.ReplaceAll(d.said, "\\\n", "")), " ")
	for _, text := range texts {
		if !strings.Contains(said, text) {
			t.Errorf("the demo does not say %q:\n%s", text, d.said)
		}
	}
}

// shell returns a command as the user of the demo would type it in another terminal.
func (d runningDemo) shell(t *testing.T, line string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "exec "+line)
	cmd.Env = d.env
	return cmd
}

// silent checks that a site no longer answers at any address.
func (s demoSite) silent(t *testing.T) {
	t.Helper()
	for _, addr := range []string{s.Registry, s.Fabric, s.HTTP} {
		if c, err := net.Dial("tcp", addr); err == nil {
			_ = c.Close()
			t.Errorf("%s still answers at %s after Ctrl-C", s.Name, addr)
		}
	}
}

// pushPlainly pushes as the demo's output says, without telling the client that the registry has no TLS.
func pushPlainly(t *testing.T, s *site, ref string) string {
	t.Helper()
	img := image(t, 1<<16, 1)
	if err := crane.Push(img, s.reg+"/"+ref); err != nil {
		t.Fatal(err)
	}
	d, err := img.Digest()
	if err != nil {
		t.Fatal(err)
	}
	return d.String()
}

// TestDemoLeavesNothingBehind: without --dir, Ctrl-C removes the demo's data and its context. A script gets no story.
func TestDemoLeavesNothingBehind(t *testing.T) {
	home := t.TempDir()
	d := runDemo(t, home)
	if strings.Contains(d.said, "$ fanoutctl") {
		t.Errorf("a script had to wait for the story:\n%s", d.said)
	}
	d.stop()
	for _, pattern := range []string{"fanout*", ".config/fanout/*"} {
		if left, _ := filepath.Glob(filepath.Join(home, pattern)); len(left) > 0 {
			t.Errorf("left behind: %v", left)
		}
	}
}

// TestDemoTellsItsStory_Long runs the whole story, and then the commands that the demo suggests.
func TestDemoTellsItsStory_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	home := t.TempDir()
	d := runDemo(t, home, "--story")
	defer d.stop()
	t.Log(d.said)
	d.says(t, "9 of 9 registries serve 1.0.", "$ fanoutctl --context demo why demo/hello:1.2 shenzhen", "unreachable",
		"8 of 9 registries serve 1.2. Shenzhen's registry still serves 1.1.", "9 of 9 registries serve 1.2.",
		"A loop plays Shenzhen's cluster", "wave canary: failed", "wave guangdong: skipped",
		`Nobody had to act. 9 of 9 registries serve 1.2 as "stable".`,
		"2.0,2.1 (rollout)", "demo/pay:stable: clusters run 3.4 (healthy)")
	for line := range strings.Lines(d.said) {
		line = strings.TrimSuffix(line, "\n")
		if pb.CellCount(line) > 80 && !strings.Contains(line, home) && !strings.Contains(line, binaries) || strings.Contains(line, "\x1b") {
			t.Errorf("this line does not suit a file of 80 columns: %q", line)
		}
	}

	t.Run("board", d.requireBoard)

	// An overloaded machine may make no delta in time. The story must then say so.
	program := filepath.Join(binaries, "fanoutctl")
	var where view.Where
	eventually(t, "all sites answer", func() error {
		out, err := d.shell(t, program+" --context demo where demo/hello:1.1 -o json").Output()
		if err = errors.Join(err, json.Unmarshal(out, &where)); err == nil &&
			slices.ContainsFunc(where.Sites, func(s view.Site) bool { return !s.Confirmed }) {
			return fmt.Errorf("%s", out)
		}
		return err
	})
	if !slices.ContainsFunc(where.Sites, func(s view.Site) bool { return s.BytesSaved > 0 }) {
		d.says(t, "No site reports a delta")
	} else {
		d.says(t, "links, a delta of ")
	}

	last := d.sites[8]
	digest := pushPlainly(t, &site{reg: d.sites[0].Registry}, "my/app:1.0")
	waitServes(t, &site{t: t, name: last.Name, reg: last.Registry, fabric: last.Fabric, http: last.HTTP}, "my/app:1.0", digest)
	commands := regexp.MustCompile(`(?m)^  /\S*/fanoutctl (.*\\\n)*.*`).FindAllString(d.said, -1)
	if len(commands) != 4 {
		t.Fatalf("the demo suggests %q", commands)
	}

	// The story ends with a rollout that waits. "status" says how to approve it, and all is well after that.
	waiting, _ := d.shell(t, commands[0]).CombinedOutput()
	approve := regexp.MustCompile(`rollout approve \w+`).Find(waiting)
	if out, err := d.shell(t, program+" --context demo "+string(approve)).CombinedOutput(); err != nil || approve == nil {
		t.Fatalf("%v: %s\nafter: %s", err, out, waiting)
	}

	for _, line := range commands {
		if strings.HasSuffix(line, " ui") {
			startPage(t, d.shell(t, line+" --no-browser"))
			continue
		}
		eventually(t, line, func() error {
			if out, err := d.shell(t, line).CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			return nil
		})
	}
}

// startPage runs "fanoutctl ui" until the end of the test, and returns the address that it prints.
func startPage(t *testing.T, cmd *exec.Cmd) (address string) {
	t.Helper()
	out, err := cmd.StdoutPipe()
	if err = errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})

	line, _ := bufio.NewReader(out).ReadString('\n')
	if !strings.HasPrefix(line, "http://127.0.0.1:") {
		t.Fatalf("%s printed %q", cmd, line)
	}
	return strings.TrimSpace(line)
}

func TestDemoKeepsItsState_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	home := t.TempDir()
	dir := filepath.Join(home, "data")
	first := runDemo(t, home, "--dir", dir)
	sites := first.sites
	hq := &site{t: t, name: sites[0].Name, reg: sites[0].Registry, fabric: sites[0].Fabric, http: sites[0].HTTP}
	last := &site{t: t, name: sites[8].Name, reg: sites[8].Registry, fabric: sites[8].Fabric, http: sites[8].HTTP}
	digest, other := pushPlainly(t, hq, "my/app:1.0"), pushPlainly(t, hq, "demo/hello:1.0")
	waitServes(t, last, "my/app:1.0", digest)
	waitServes(t, last, "demo/hello:1.0", other)
	first.stop()
	again := runDemo(t, home, "--dir", dir, "--story")
	defer again.stop()
	again.says(t, "the story is skipped")
	if again.sites[0].Registry != sites[0].Registry {
		t.Errorf("the addresses moved: %v, then %v", sites[0], again.sites[0])
	}
	waitServes(t, last, "my/app:1.0", digest)
	waitServes(t, last, "demo/hello:1.0", other) // the demo has not overwritten it at its second start
	if d, err := crane.Digest(hq.reg + "/demo/hello:1.0"); err != nil || d != other {
		t.Errorf("headquarters shows %s, %v, under the sample's name; want %s", d, err, other)
	}
	if w := hq.where("my/app:1.0"); len(w) != 9 {
		t.Errorf("where lists %d sites", len(w))
	}
}
