package join

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/config"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestReadSettings: what a file with further keys says, and what was found out or created here, become one configuration.
func TestReadSettings(t *testing.T) {
	t.Parallel()
	const host, page = "127.9.9.9", "127.9.9.9:7402"
	for _, tt := range []struct {
		name, text string
		taken      []string
		notes      int
		want       func(*config.Config) any
		is         any
		push       string // where images are pushed to; "": the usual address
	}{
		{name: "the data directory", text: "dataDir: /srv/fanout", want: func(c *config.Config) any { return c.DataDir + c.Fabric.Socket }, is: "/srv/fanout/srv/fanout/fanoutd.sock"},
		{name: "the address of the page", text: "http: {listen: '127.9.9.9:80'}", taken: []string{page},
			want: func(c *config.Config) any { return c.HTTP.Listen + c.Fabric.Listen }, is: "127.9.9.9:80127.9.9.9:7400"},
		{name: "a taken one", text: "http: {listen: '127.9.9.9:80'}", taken: []string{"127.9.9.9:80"}, notes: 1,
			want: func(c *config.Config) any { return c.HTTP.Listen }, is: "127.9.9.9:81"},
		{name: "the page without an address", text: "http: {hosts: [fanout.example.com]}", taken: []string{page}, notes: 1,
			want: func(c *config.Config) any { return append([]string{c.HTTP.Listen}, c.HTTP.Hosts.List()...) }, is: []string{"127.9.9.9:7412", "fanout.example.com"}},
		{name: "the address of the registry", text: "registry: {listen: '0.0.0.0:5050'}",
			want: func(c *config.Config) any { return c.Registry.Listen }, is: "0.0.0.0:5050", push: "127.9.9.9:5050"},
		{name: "a taken one", text: "registry: {type: embedded, listen: '127.9.9.9:5050'}", taken: []string{"127.9.9.9:5050"}, notes: 1,
			want: func(c *config.Config) any { return c.Registry.Listen }, is: "127.9.9.9:5051", push: "127.9.9.9:5051"},
		{name: "a part of the registry", text: "registry: {data: /srv/images, gc: {interval: 1h}}",
			want: func(c *config.Config) any {
				return c.Registry.Type + c.Registry.Listen + c.Registry.Data + c.Registry.GC.Interval.String()
			}, is: "embedded127.9.9.9:5000/srv/images1h0m0s"},
		{name: "a name that YAML reads as nothing", text: "registry: {type: oci, url: 'http://127.0.0.1:1', username: 'null', passwordFile: /pw}",
			want: func(c *config.Config) any { return c.Registry.Username }, is: "null", push: "http://127.0.0.1:1"},
		{name: "the lifetime of certificates", text: "authority: {lifetime: 24h}",
			want: func(c *config.Config) any { return c.Authority }, is: config.Authority{Dir: "/etc/fanout/ca", Lifetime: 24 * time.Hour}},
		{name: "which records are refused", text: "trust: {records: verify}",
			want: func(c *config.Config) any { return c.Trust }, is: config.Trust{Root: "/etc/fanout/trust/root.pub", Records: "verify", Key: "/etc/fanout/trust/signing.key"}},
		{name: "lists are replaced", text: "rollouts: {checks: ['https://a.example']}\npublish: {exclude: [tmp]}",
			want: func(c *config.Config) any { return append(c.Rollouts.Checks, c.Publish.Exclude...) }, is: []string{"https://a.example", "tmp"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			file := filepath.Join(t.TempDir(), "settings.yaml")
			if err := os.WriteFile(file, []byte(tt.text), 0o600); err != nil {
				t.Fatal(err)
			}
			s := Site{Dir: "/etc/fanout", DataDir: "/var/lib/fanoutd", Name: "hq-a", Group: "hq", TrustDomain: "example.com", Host: host,
				Authority: "/etc/fanout/ca", Trust: "trust/root.pub", TrustKey: "/etc/fanout/trust/signing.key"}
			if err := s.ReadSettings(file); err != nil {
				t.Fatal(err)
			}
			notes, err := s.findPorts(func(address string) error {
				if slices.Contains(tt.taken, address) {
					return syscall.EADDRINUSE
				}
				return nil
			})
			if err != nil || len(notes) != tt.notes {
				t.Errorf("notes %q, %v", notes, err)
			}
			text, err := s.Config()
			if err != nil {
				t.Fatal(err)
			}
			c, err := config.Parse("fanoutd.yaml", text, func(string) (string, bool) { return "", false })
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(tt.is, tt.want(c)); diff != "" {
				t.Errorf("%s\n%s", diff, text)
			}
			if tt.push == "" {
				tt.push = net.JoinHostPort(host, RegistryPort)
			}
			if got := s.RegistryAddress(); got != tt.push {
				t.Errorf("images are pushed to %s, want %s", got, tt.push)
			}
			if got := c.DataDir; got != s.DataDir {
				t.Errorf("the service gets %s, and the agent uses %s", s.DataDir, got)
			}
		})
	}
	file := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(file, []byte("dataDir: /srv/fanout\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := Site{DataDir: "/data"}
	if err := s.ReadSettings(file); err == nil || !strings.Contains(err.Error(), file+": dataDir is /srv/fanout, but --data-dir is /data") {
		t.Errorf("two data directories: %v", err)
	}
}

// TestReadSettings_Refuses checks files that are too large or faulty. Faults of the group don't keep a member out.
func TestReadSettings_Refuses(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		strings.Repeat("#", 2<<20):           "is larger than 1 MiB",
		strings.Repeat("dataDir: a\n", 1000): `line 2: mapping key "dataDir" already defined at line 1; keep one of them`,
		"limits: {download: 8MBps}":          "capital B",
		"limits: {download: 8Mbps}":          "<nil>",
	} {
		file := filepath.Join(t.TempDir(), "settings.yaml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		s := Site{Dir: "/etc/fanout", DataDir: defaultDataDir, Group: "hq", Name: "hq-a", TrustDomain: "example.com",
			Host: "127.0.0.1", Settings: &catalogv1.GroupSettings{Labels: map[string]string{"tier:top": ""}}}
		err := s.ReadSettings(file)
		if err == nil {
			_, err = s.Config()
		}
		if got := fmt.Sprint(err); !strings.Contains(got, want) || len(got) > 500 {
			t.Errorf("%.30q: %.500s; want %s", text, got, want)
		}
	}
}

// TestReadSettings_Spellings: the file may spell its values as fanoutd.yaml does.
func TestReadSettings_Spellings(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(file, []byte(`registry: {auth: {anonymousPull: "True"}, gc: {interval: 7d}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	var s Site
	if err := s.ReadSettings(file); err != nil || !s.Registry.Auth.AnonymousPull {
		t.Errorf("got %+v, %v", s.Registry.Auth, err)
	}
}
