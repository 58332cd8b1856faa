package known

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func city() Config {
	return Config{Group: "hq/gd/sz", Parents: []string{"gateway"}, Fallbacks: []string{"hq-a"}, Members: []string{"sz-a"}}
}

func filled(t testing.TB) *Book {
	b := Open(filepath.Join(t.TempDir(), "peers.json"), city())
	b.Learn(Parent, "hq/gd", []string{"gd-a", "gd-b"})
	b.NoteRoute("gateway", "gd-a")
	b.Learn(Fallback, "hq", []string{"hq-a", "hq-b"})
	b.SetMembers(map[string]string{"sz-b": "raft"})
	if err := b.Save(); err != nil {
		t.Fatal(err)
	}
	return b
}

func want(t *testing.T, got []string, want string) {
	t.Helper()
	if strings.Join(got, " ") != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

func TestOpen_ChangedConfigurationWins(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*Config)
		order   string
		members int
	}{
		"nothing":     {func(*Config) {}, "gateway hq-a gd-b hq-b", 1},
		"parents":     {func(c *Config) { c.Parents = []string{"new"} }, "new hq-a hq-b", 1},
		"no fallback": {func(c *Config) { c.Fallbacks = nil }, "gateway gd-b", 1},
		"members":     {func(c *Config) { c.Members = []string{"sz-a", "sz-c"} }, "gateway hq-a gd-b hq-b", 0},
		"group":       {func(c *Config) { c.Group = "hq/hn/sz" }, "gateway hq-a", 0},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := city()
			c.change(&cfg)
			b := Open(filled(t).Path(), cfg)
			want(t, b.Above().InOrder(), c.order)
			if len(b.Members()) != c.members {
				t.Errorf("members: %v", b.Members())
			}
		})
	}
}

func TestLearn(t *testing.T) {
	b := filled(t)
	b.Learn(Parent, "", nil) // as from an older agent
	want(t, b.Addresses(Parent).Routes, "gateway gd-b")
	want(t, b.Addresses(Parent).Former, "")

	b.Learn(Parent, "hq/gd", []string{"gd-c", "gd-d"})
	above := b.Above()
	above.InUse = []string{"gd-d"}
	want(t, above.InOrder(), "gd-d gateway hq-a gd-c hq-b")
	want(t, above.Parent.Former, "gateway")
}

func TestLearn_AddsNoFallbackParent(t *testing.T) {
	b := Open("", Config{Group: "hq/gd/sz", Parents: []string{"gd-a"}})
	b.Learn(Fallback, "hq", []string{"hq-a"})
	want(t, b.Above().InOrder(), "gd-a")
}

func FuzzOpen(f *testing.F) {
	data := filled(f).saved
	f.Add(data)
	f.Add(data[:len(data)/2])
	f.Add([]byte("null"))
	f.Fuzz(func(t *testing.T, data []byte) {
		path := filepath.Join(t.TempDir(), "peers.json")
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		b := Open(path, city())
		b.NoteRoute("gateway", "gd-a")
		want(t, b.Above().InOrder()[:2], "gateway hq-a")
	})
}

func TestAsk(t *testing.T) {
	for _, c := range []struct {
		addrs, winner string
		takes         time.Duration
	}{
		{"up silent", "up", 0},
		{"down down up", "up", 0},
		{"silent silent up", "up", 2 * headStart},
		{"returns silent", "returns", headStart},
		{"down down", "", 0},
		{"down silent", "", time.Minute},
		{"", "", 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			got, err := Ask(ctx, strings.Fields(c.addrs), func(ctx context.Context, addr string) (string, error) {
				switch {
				case addr == "up", addr == "returns" && time.Since(began) > 0:
					return addr, nil
				case addr == "silent":
					<-ctx.Done()
				}
				return "", errors.New("no answer")
			})
			if got != c.winner || (err == nil) != (got != "") || time.Since(began) != c.takes {
				t.Errorf("%s: %q, %v after %s", c.addrs, got, err, time.Since(began))
			}
		})
	}
}

func TestOpen_RemembersReplacedParents(t *testing.T) {
	path := filepath.Join(t.TempDir(), "known.json")
	before := Open(path, Config{Group: "hq/gd", Parents: []string{"old:7400"}})
	before.Learn(Parent, "hq", []string{"old:7400"})
	if err := before.Save(); err != nil {
		t.Fatal(err)
	}
	after := Open(path, Config{Group: "hq/gd", Parents: []string{"new:7400"}})
	after.Learn(Parent, "hq", []string{"new:7400"})
	if got := after.Departed(); !slices.Equal(got, []string{"old:7400"}) {
		t.Errorf("departed: %v", got)
	}
}
