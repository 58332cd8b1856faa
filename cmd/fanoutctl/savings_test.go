package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
)

// shelf is a registry that serves content by tag or digest.
type shelf map[string][]byte

func (s shelf) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if content, ok := s[path.Base(r.URL.Path)]; ok || r.URL.Path == "/v2/" {
		w.Header().Set("Content-Type", "application/octet-stream")
		_, _ = w.Write(content)
	} else {
		registrytest.Refuse(w, r, http.StatusNotFound, "MANIFEST_UNKNOWN", "unknown")
	}
}

// index adds an index with the layers of each architecture.
func (s shelf) index(tag string, architectures []string, layers ...[][]byte) {
	var entries []string
	for i, architecture := range architectures {
		image := registrytest.NewImage(0, layers[i]...)
		m := image.Manifest
		for _, b := range append(image.Blobs, m.Content) {
			s[registry.DigestOf(b)] = b
		}
		s[tag+"-"+architecture] = m.Content
		entries = append(entries, fmt.Sprintf(`{"digest":%q,"size":%d,"platform":{"os":"linux","architecture":%q}}`,
			m.Digest, len(m.Content), architecture))
	}
	s[tag] = fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, registry.MediaTypeOCIIndex,
		strings.Join(entries, ","))
}

// serveShelf returns the name of a repository.
func serveShelf(t *testing.T, h http.Handler, start func(*httptest.Server)) string {
	t.Setenv("DOCKER_CONFIG", t.TempDir())
	t.Setenv("HOME", t.TempDir())
	server := httptest.NewUnstartedServer(h)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	start(server)
	t.Cleanup(server.Close)
	return server.Listener.Addr().String() + "/app"
}

func updates() shelf {
	layer := func(seed uint64) []byte { return registrytest.Bytes(seed, 40_000) }
	s, app := shelf{}, append(layer(2), "new"...)
	s.index("1", []string{"amd64", "arm64"}, [][]byte{layer(1), layer(2), layer(3), layer(4), {1}}, [][]byte{layer(5)})
	s.index("2", []string{"amd64", "arm64", "s390x"},
		[][]byte{layer(1), app, layer(6), slices.Concat([]byte("\x28\xb5\x2f\xfd"), layer(4)), {2}},
		[][]byte{layer(5), app, layer(7)}, [][]byte{layer(8)})
	return s
}

func TestSavings(t *testing.T) {
	old, next := serveShelf(t, updates(), (*httptest.Server).Start), serveShelf(t, updates(), (*httptest.Server).StartTLS)
	amd64 := []string{"unchanged", "", "too-different", "compression", "too-small"}
	for _, tt := range []struct {
		old, platform string
		reasons       map[string][]string
		changed       int64
		newPlatforms  string
	}{
		{":1", "all", map[string][]string{"linux/amd64": amd64, "linux/arm64": {"unchanged", "shared", "no-earlier-layer"}}, 160_008, "linux/s390x"},
		{":1", "linux/amd64", map[string][]string{"linux/amd64": amd64}, 120_008, ""},
		{":1-amd64", "all", map[string][]string{"linux/amd64": amd64}, 120_008, "linux/arm64 linux/s390x"},
	} {
		r := runCtl(t, "savings", old+tt.old, next+":2", "--insecure", "--platform", tt.platform, "-o", "json")
		var doc view.Savings
		if err := json.Unmarshal([]byte(r.out), &doc); err != nil || r.code != 0 || r.err != "" || strings.Contains(r.out, "null") {
			t.Fatalf("%+v: %v", r, err)
		}
		reasons, sent := map[string][]string{}, int64(0)
		for _, image := range doc.Images {
			for _, l := range image.Layers {
				reasons[image.Platform], sent = append(reasons[image.Platform], l.Reason), sent+l.SentBytes
			}
		}
		if diff := cmp.Diff(tt.reasons, reasons); diff != "" {
			t.Error(diff)
		}
		if doc.ChangedBytes != tt.changed || doc.SentBytes != sent || sent > tt.changed-39_000 ||
			doc.Factor != float64(tt.changed)/float64(sent) || strings.Join(doc.NewPlatforms, " ") != tt.newPlatforms {
			t.Errorf("wrong totals: %s", r.out)
		}
	}
}

func TestSavings_Errors(t *testing.T) {
	s := updates()
	s[registry.DigestOf(registrytest.Bytes(2, 40_000))][0]++
	app, secure := serveShelf(t, s, (*httptest.Server).Start), serveShelf(t, s, (*httptest.Server).StartTLS)
	for _, tt := range []struct {
		args string
		code int
		text string
	}{
		{"APP:1", exitUsage, "two images"},
		{"APP:1 APP:-", exitUsage, "is not the name of an image"},
		{"APP:1 APP:2 --platform arm64", exitUsage, "such as linux/arm64"},
		{"APP:1 APP:3", exitFailed, "/app:3: "},
		{"APP:1 APP:2 --platform linux/s390x", exitFailed, "only for linux/amd64, linux/arm64"},
		{"APP:1-amd64 APP:2 --platform linux/s390x", exitFailed, "no platform in common"},
		{"APP:1 APP:2", exitFailed, "has the digest"},
		{"APP:1 " + secure + ":2", exitFailed, "--ca-file"},
		{"APP:1 APP:2 --timeout 1ns", exitTimeout, "timed out"},
	} {
		r := runCtl(t, strings.Fields("savings "+strings.ReplaceAll(tt.args, "APP", app))...)
		if r.code != tt.code || r.out != "" || !strings.Contains(r.err, tt.text) {
			t.Errorf("%s: %+v", tt.args, r)
		}
	}
}

func TestSavings_Interrupted(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := updates()
	app := serveShelf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(s[path.Base(r.URL.Path)]) < 40_000 {
			s.ServeHTTP(w, r)
			return
		}
		cancel()
		<-r.Context().Done()
	}), (*httptest.Server).Start)
	if r := runWith(ctx, nil, "savings", app+":1", app+":2"); r.code != exitInterrupted || r.out != "" {
		t.Errorf("%+v", r)
	}
}
