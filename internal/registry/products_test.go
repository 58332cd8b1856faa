package registry_test

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/distribution/distribution/v3/configuration"

	"github.com/fanout-io/fanout/internal/distribution"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// distributionEnv makes this test binary run the module's distribution registry. Its value is the
// configuration.
const distributionEnv = "FANOUT_TEST_DISTRIBUTION"

// product is a registry that runs in its own process.
type product struct {
	// program is searched in PATH; empty: this test binary. from says where to get it.
	program, from string
	// row is the product's row in docs/install/registries.md.
	row string
	// config returns the configuration file for a folder, and args the arguments for that file.
	config func(dir string, deletes bool) string
	args   func(file string) []string
}

func distributionConfig(dir string, deletes bool) string {
	return fmt.Sprintf("version: 0.1\nlog: {level: info, accesslog: {disabled: true}}\nstorage: {filesystem: "+
		"{rootdirectory: %q}, delete: {enabled: %t}}\n"+
		"http: {addr: \"127.0.0.1:0\", secret: test}\n", dir, deletes)
}

var products = map[string]product{
	"distribution2": {
		program: "docker-registry", from: "apt-get install docker-registry",
		row:    "distribution 2.8 (`registry:2`)",
		config: distributionConfig, args: func(file string) []string { return []string{"serve", file} },
	},
	"distribution3": {row: "distribution 3 (`registry:3`)", config: distributionConfig,
		args: func(string) []string { return nil }},
	"zot": {
		program: "zot", from: "https://zotregistry.dev", row: "zot",
		config: func(dir string, _ bool) string {
			return fmt.Sprintf(
				`{"distSpecVersion":"1.1.1","storage":{"rootDirectory":%q},"http":{"address":"127.0.0.1","port":"0","compat":["docker2s2"]},"log":{"level":"info"}}`, dir)
		},
		args: func(file string) []string { return []string{"serve", file} },
	},
}

// serveDistribution runs the distribution registry as a process.
func serveDistribution(config string) error {
	c, err := configuration.Parse(strings.NewReader(config))
	if err != nil {
		return err
	}
	handler, _, err := distribution.Start(context.Background(), c) // it runs until the process is killed
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", c.HTTP.Addr)
	if err != nil {
		return err
	}
	fmt.Fprintln(os.Stderr, "listening on", l.Addr())
	s := http.Server{Handler: handler, ReadHeaderTimeout: time.Minute}
	return s.Serve(l)
}

// listening matches the log lines in which the products report their port.
var listening = regexp.MustCompile(`listening on 127\.0\.0\.1:(\d+)|"port":(\d+)`)

// start runs the product until the test ends and returns its URL.
func (p product) start(t *testing.T, deletes bool) string {
	t.Helper()
	program, err := os.Executable()
	if p.program != "" {
		program, err = exec.LookPath(p.program)
	}
	if err != nil {
		t.Skipf("skipped: %s is not in PATH: %s", p.program, p.from)
	}
	dir := t.TempDir()
	file, config := filepath.Join(dir, "config.yml"), p.config(filepath.Join(dir, "data"), deletes)
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	out, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program, p.args(file)...)
	cmd.Env = append(os.Environ(), distributionEnv+"="+config, "OTEL_TRACES_EXPORTER=none")
	cmd.Stdout, cmd.Stderr = in, in
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	in.Close()
	address, done, last := make(chan string, 1), make(chan struct{}), ""
	go func() {
		defer close(done)
		lines := bufio.NewScanner(out)
		lines.Buffer(nil, 1<<20)
		for lines.Scan() {
			if m := listening.FindStringSubmatch(lines.Text()); m != nil && len(address) == 0 {
				address <- "127.0.0.1:" + m[1] + m[2]
			}
			last = lines.Text()
		}
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		<-done
		out.Close()
	})
	select {
	case a := <-address:
		return "http://" + a
	case <-done:
		t.Fatal("the registry ended:", last)
	case <-time.After(30 * time.Second):
		t.Fatal("the registry does not say where it listens")
	}
	return ""
}

// TestSuite_Products runs the test suite with other registries as separate processes.
func TestSuite_Products(t *testing.T) {
	for name, p := range products {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := p.start(t, true)
			registrytest.Suite(t, func(t *testing.T) *registry.Client {
				return client(t, registry.Config{URL: url, ChunkBytes: 5 << 20})
			}, registrytest.Traits{})
		})
	}
}

// TestDeletionDisabled: version 2.8 of the distribution registry has deletion disabled by default.
func TestDeletionDisabled(t *testing.T) {
	t.Parallel()
	c := client(t, registry.Config{URL: products["distribution2"].start(t, false)})
	img := registrytest.NewImage(1)
	registrytest.Push(t, c, "app/web", "1", img)
	for range 2 {
		wantIs(t, c.DeleteTag(t.Context(), "app/web", "1"), registry.ErrUnsupported)
	}
	if d, err := c.Resolve(t.Context(), "app/web", "1"); err != nil || d.Digest != img.Manifest.Digest {
		t.Errorf("the tag shows %v, %v after a deletion that was refused", d, err)
	}
}
