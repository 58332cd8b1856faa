package demo

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/pkg/view"
)

const server = "127.0.1.1:7400"

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// withContext writes a file of contexts unless text is empty, and adds the demo's.
func withContext(t *testing.T, text string) (path, name string, remove func()) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "config.yaml")
	if text != "" {
		must(0, os.WriteFile(path, []byte(text), 0o600))
	}
	name, undo, err := addContext(path, server)
	must(0, err)
	return path, name, func() { must(0, undo()) }
}

func TestContextLeavesTheUsersAlone(t *testing.T) {
	for _, c := range []struct{ text, name, current string }{
		{"", "demo", ""},
		{"# mine\ncontexts: {prod: {server: 'a:1'}}\n", "demo", ""},
		{"current: demo # mine\ncontexts: {demo: {server: 'a:1'}}\n", "demo-2", "demo"},
		{"contexts: {demo: {server: '" + server + "'}}\n", "demo", ""},
	} {
		path, name, remove := withContext(t, c.text)
		if conf := must(userconf.Load(path)); name != c.name || conf.Current != c.current || conf.Contexts[name].Server != server {
			t.Errorf("%q: the demo uses %s in %+v", c.text, name, conf)
		}
		remove()
		if after, err := os.ReadFile(path); string(after) != c.text || errors.Is(err, fs.ErrNotExist) != (c.text == "") {
			t.Errorf("%q became %q, %v", c.text, after, err)
		}
	}
}

func TestContextKeepsChangesDuringTheDemo(t *testing.T) {
	path, name, remove := withContext(t, "current: prod\ncontexts: {prod: {server: 'a:1'}}\n")
	conf := must(userconf.Load(path))
	conf.Current, conf.Contexts["lab"] = name, userconf.Context{Server: "b:1"}
	must(0, conf.Save(path))
	remove()
	if conf = must(userconf.Load(path)); conf.Current != "prod" || !slices.Equal(conf.Names(), []string{"lab", "prod"}) {
		t.Errorf("the contexts are %+v", conf)
	}
}

func TestSavingsAreTruthful(t *testing.T) {
	hq, whole := view.Site{Group: "hq", BytesReceived: 1000}, view.Site{Group: "hq/a", BytesReceived: 1000}
	delta := view.Site{Group: "hq/b", BytesReceived: 20, BytesSaved: 980}
	for want, sites := range map[string][]view.Site{
		"No site reports a delta": {hq, whole},
		"On 1 of 2 links, a delta of 20 B replaced 1000 B: that is 2.0 %": {hq, whole, delta},
	} {
		if got := describeSavings(1000, sites); !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// memory is a layerdelta.File.
type memory struct{ bytes.Buffer }

func (m *memory) Close() error { return nil }
func (m *memory) Size() int64  { return int64(m.Len()) }
func (m *memory) ReadAt(p []byte, off int64) (int, error) {
	return memoryBlob(m.Bytes()).ReadAt(p, off)
}

// TestUpdateHasASmallDelta needs no agents, so a busy machine does not change its result.
func TestUpdateHasASmallDelta(t *testing.T) {
	old, _, errOld := sampleLayer(0)
	next, _, errNext := sampleLayer(1)
	must(0, errors.Join(errOld, errNext))

	scratch := func() (layerdelta.File, error) { return &memory{}, nil }
	unpack := func(ctx context.Context, packed bool) (layerdelta.File, error) {
		return layerdelta.ReadBase(ctx, bytes.NewReader(old), digest.FromBytes(old).String(), packed, scratch)
	}
	openNext := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(next)), nil }
	opts := layerdelta.Options{Target: digest.FromBytes(next).String(), Workers: 1, Memory: 128 << 20, Scratch: scratch}
	delta := must(layerdelta.Make(t.Context(), unpack, openNext, opts))
	defer delta.Close()
	if delta.Size > int64(len(next))/50 {
		t.Errorf("the delta has %d bytes, and the layer %d", delta.Size, len(next))
	}
}
