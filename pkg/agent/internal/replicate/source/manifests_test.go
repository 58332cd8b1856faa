package source

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// answers is a registry in memory.
type answers func(*http.Request) (*http.Response, error)

func (f answers) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// answering answers requests for content with a status.
func answering(code int) answers {
	return func(r *http.Request) (*http.Response, error) {
		resp := &http.Response{StatusCode: code, Request: r, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(""))}
		if r.URL.Path == "/v2/" {
			resp.StatusCode = http.StatusOK
		}
		return resp, nil
	}
}

func hangs(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// TestManifestOr: another site asks for a manifest that this registry can't return now. It gets it from elsewhere,
// and does not wait for a registry that hangs.
func TestManifestOr(t *testing.T) {
	t.Parallel()
	content := []byte(`{"schemaVersion": 2}`)
	want := store.Manifest{MediaType: registry.MediaTypeOCIManifest, Digest: registry.DigestOf(content), Content: content}
	has := func(ctx context.Context, _ string) (store.Manifest, error) { return want, ctx.Err() }
	lacks := func(context.Context, string) (store.Manifest, error) { return store.Manifest{}, transfer.ErrNotFound }
	silent := func(c *local.Checks) {
		c.Update(func(s *local.RegistryState) { s.Err = context.DeadlineExceeded })
	}
	for _, tt := range []struct {
		name      string
		registry  answers
		silent    bool // as the last check has found
		elsewhere findManifest
		err       error
	}{
		{"it lacks the manifest", answering(http.StatusNotFound), false, has, nil},
		{"it fails", answering(http.StatusServiceUnavailable), false, has, nil},
		{"it hangs", hangs, true, has, nil},
		{"it begins to hang", nil, false, has, nil},
		{"nobody has the manifest", answering(http.StatusNotFound), false, lacks, transfer.ErrNotFound},
		{"it fails, and may have what others lack", answering(http.StatusServiceUnavailable), false, lacks, registry.ErrUnavailable},
		{"it hangs, and may have what others lack", hangs, true, lacks, transfer.ErrUnavailable},
		{"it hangs, and others must not be asked", hangs, true, nil, transfer.ErrUnavailable},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			cfg := &config.Config{Site: "gd-a", Group: "hq/gd"}
			cfg.Fabric.Parents = []string{"hq"}
			checks := local.NewChecks()
			if tt.silent {
				silent(checks)
			}
			if tt.registry == nil {
				tt.registry = func(r *http.Request) (*http.Response, error) {
					silent(checks) // the check finds that during the request
					return hangs(r)
				}
			}
			client, err := registry.New(registry.Config{URL: "http://registry.test", Username: "gd", Transport: tt.registry,
				Password: func() (string, error) { return "secret", nil }})
			if err != nil {
				t.Fatal(err)
			}
			st := parttest.New(t, cfg).Store
			srv := &Server{Sites: &Sites{Neighbors: &Neighbors{Config: cfg},
				Local: &Local{Registry: &local.Registry{Client: client, Store: st}, Checks: checks, Store: st}}}
			// The other site does not wait as long as a request to this registry may take.
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			got, err := srv.manifestOrFind(ctx, "app/web", want.Digest, tt.elsewhere)
			if !errors.Is(err, tt.err) || tt.err == nil && (err != nil || got.Digest != want.Digest) {
				t.Errorf("it returned %q and the error %v, want %v", got.Digest, err, tt.err)
			}
			if tt.err != transfer.ErrNotFound && errors.Is(err, transfer.ErrNotFound) {
				t.Errorf("%v: it is not certain that the manifest does not exist", err)
			}
		})
	}
}
