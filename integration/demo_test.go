package integration

import (
	"bufio"
	"encoding/json"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/crane"
)

type demoSite struct{ Name, Group, Registry, Fabric, HTTP string }

// runDemo starts the demo and returns when it reports that all sites are synced.
func runDemo(t *testing.T, dir string) (sites []demoSite, stop func()) {
	t.Helper()
	cmd := exec.Command(filepath.Join(binaries, "fanoutctl"), "demo", "--dir", dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var said strings.Builder
	ready := make(chan bool, 1)
	go func() {
		lines := bufio.NewScanner(out)
		for lines.Scan() {
			said.WriteString(lines.Text() + "\n")
			if strings.Contains(lines.Text(), "Ctrl-C to stop the demo") {
				ready <- true
				_, _ = io.Copy(io.Discard, out)
				return
			}
		}
		ready <- false
	}()
	timeout := time.NewTimer(waitLimit)
	defer timeout.Stop()
	select {
	case ok := <-ready:
		if !ok {
			t.Fatalf("the demo ended early:\n%s", said.String())
		}
	case <-timeout.C:
		_ = cmd.Process.Kill()
		t.Fatalf("the demo is not ready within %s", waitLimit)
	}
	data, err := os.ReadFile(filepath.Join(dir, "fabric.json"))
	if err != nil {
		t.Fatal(err)
	}
	var f struct{ Sites []demoSite }
	if err := json.Unmarshal(data, &f); err != nil || len(f.Sites) != 9 {
		t.Fatalf("fabric.json: %v: %s", err, data)
	}
	for _, s := range []string{"9 synced", "crane copy", "docker push", cmd.Path + " --server 127.0.", "http://" + f.Sites[0].HTTP + "/ in a browser"} {
		if !strings.Contains(said.String(), s) {
			t.Errorf("the demo does not say %q:\n%s", s, said.String())
		}
	}
	return f.Sites, func() {
		t.Helper()
		_ = cmd.Process.Signal(os.Interrupt)
		_ = cmd.Wait()
		for _, s := range f.Sites {
			s.silent(t)
		}
	}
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

// TestDemoLeavesNothingBehind: without --dir, Ctrl-C removes the demo's data and ends its processes.
func TestDemoLeavesNothingBehind(t *testing.T) {
	temp := t.TempDir()
	cmd := exec.Command(filepath.Join(binaries, "fanoutctl"), "demo")
	cmd.Env = append(os.Environ(), "TMPDIR="+temp)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill := time.AfterFunc(2*waitLimit, func() { _ = cmd.Process.Kill() })
	defer kill.Stop()
	ready := false
	var said strings.Builder
	for lines := bufio.NewScanner(out); !ready && lines.Scan(); {
		said.WriteString(lines.Text() + "\n")
		ready = strings.Contains(lines.Text(), "Ctrl-C to stop the demo")
	}
	files, err := filepath.Glob(filepath.Join(temp, "*", "fabric.json"))
	if err != nil || !ready || len(files) != 1 {
		t.Fatalf("ready: %v; %v, %v; it said:\n%s", ready, files, err, said.String())
	}
	var f struct{ Sites []demoSite }
	if data, err := os.ReadFile(files[0]); err != nil || json.Unmarshal(data, &f) != nil || len(f.Sites) != 9 {
		t.Fatalf("fabric.json: %v: %s", err, data)
	}
	_ = cmd.Process.Signal(os.Interrupt)
	_, _ = io.Copy(io.Discard, out)
	if err := cmd.Wait(); err != nil {
		t.Errorf("Ctrl-C: %v", err)
	}
	if left, err := os.ReadDir(temp); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	for _, s := range f.Sites {
		s.silent(t)
	}
}

func TestDemoKeepsItsState_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	dir := t.TempDir()
	sites, stop := runDemo(t, dir)
	hq := &site{t: t, name: sites[0].Name, reg: sites[0].Registry, fabric: sites[0].Fabric, http: sites[0].HTTP}
	last := &site{t: t, name: sites[8].Name, reg: sites[8].Registry, fabric: sites[8].Fabric, http: sites[8].HTTP}
	digest, other := pushPlainly(t, hq, "my/app:1.0"), pushPlainly(t, hq, "demo/hello:1.0")
	shows(t, last, "my/app:1.0", digest)
	shows(t, last, "demo/hello:1.0", other)
	stop()
	again, stop := runDemo(t, dir)
	defer stop()
	if again[0].Registry != sites[0].Registry {
		t.Errorf("the addresses moved: %v, then %v", sites[0], again[0])
	}
	shows(t, last, "my/app:1.0", digest)
	shows(t, last, "demo/hello:1.0", other) // the demo has not overwritten it at its second start
	if d, err := crane.Digest(hq.reg + "/demo/hello:1.0"); err != nil || d != other {
		t.Errorf("headquarters shows %s, %v, under the sample's name; want %s", d, err, other)
	}
	if w := hq.where("my/app:1.0"); len(w) != 9 {
		t.Errorf("where lists %d sites", len(w))
	}
}
