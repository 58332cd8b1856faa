package registry_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
)

// pushesOnlyToOwn lets each user push to the repositories below the user's name. Nothing is known about "later".
func pushesOnlyToOwn(user, repository string) error {
	if user == "later" {
		return fmt.Errorf("%w: no roles yet", registry.ErrUnavailable)
	}
	if !strings.HasPrefix(repository, user+"/") {
		return errors.New("this needs a role")
	}
	return nil
}

// MayPush decides about every request that changes a repository, and about no other.
func TestEmbedded_MayPush(t *testing.T) {
	t.Parallel()
	file := users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret", "later", "secret")
	e := embedded(t, registry.EmbeddedConfig{Auth: &registry.EmbeddedAuth{Htpasswd: file, MayPush: pushesOnlyToOwn}})
	digest := registry.DigestOf([]byte("blob"))

	for _, tt := range []struct {
		user, request string
		status        int
		text          string
	}{
		{"alice", "POST alice/web/blobs/uploads/", 202, ""},
		{"alice", "POST alice/web/blobs/uploads/?from=bob/web&mount=" + digest, 202, ""},
		{"alice", "GET bob/web/manifests/1", 404, ""},
		{"alice", "POST bob/web/blobs/uploads/", 403, "this needs a role"},
		{"alice", "POST bob/web/blobs/uploads/?from=alice/web&mount=" + digest, 403, "this needs a role"},
		{"alice", "PATCH bob/web/blobs/uploads/1", 403, "this needs a role"},
		{"alice", "PUT bob/web/manifests/1", 403, "this needs a role"},
		{"alice", "PUT alice/../bob/web/manifests/1", 403, "this needs a role"},
		{"alice", "DELETE bob/web/manifests/1", 403, "this needs a role"},
		{"alice", "DELETE bob/web/blobs/" + digest, 403, "this needs a role"},
		{"later", "POST later/web/blobs/uploads/", 503, "no roles yet"},
	} {
		method, path, _ := strings.Cut(tt.request, " ")
		req, err := http.NewRequestWithContext(t.Context(), method, e.URL()+"/v2/"+path, nil)
		must(t, err)
		req.SetBasicAuth(tt.user, "secret")
		req.Close = true
		resp, err := http.DefaultClient.Do(req)
		must(t, err)
		body, err := io.ReadAll(resp.Body)
		must(t, errors.Join(err, resp.Body.Close()))

		if resp.StatusCode != tt.status || !strings.Contains(string(body), tt.text) {
			t.Errorf("%s by %s: got %d %s, want %d", tt.request, tt.user, resp.StatusCode, body, tt.status)
		}
	}
}

// A notification names the user whose token or certificate has allowed the push.
func TestEmbedded_NamesWhoHasPushed(t *testing.T) {
	t.Parallel()
	d := newDomain(t)
	longName := strings.Repeat("x", 127) + "名"
	cfg := d.secure(registry.EmbeddedAuth{
		Htpasswd:        users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret", longName, "secret"),
		AnonymousPull:   true,
		CertificateName: func(tls.ConnectionState) string { return "carol" },
		MayPush: func(user, repository string) error {
			if user == longName {
				return nil
			}
			return pushesOnlyToOwn(user, repository)
		},
	})
	events := make(chan registry.Event, 4)
	cfg.Notify = func(_ context.Context, body []byte) error {
		got, err := registry.ParseDistribution(body)
		for _, ev := range got {
			events <- ev
		}
		return err
	}
	e := embedded(t, cfg)

	push := func(user string, cert *identity.Source, repository string) error {
		tag, err := name.NewTag(e.Addr().String() + "/" + repository + ":1")
		must(t, err)
		img, err := random.Image(1<<10, 1)
		must(t, err)
		login := authn.FromConfig(authn.AuthConfig{Username: user, Password: "secret"})
		if user == "" {
			login = authn.Anonymous
		}
		return remote.Write(tag, img, remote.WithAuth(login), remote.WithTransport(d.transport(cert)))
	}

	carol := d.issue(identity.ID{User: "carol"})
	for _, tt := range []struct {
		user       string
		cert       *identity.Source
		repository string
		want       string
	}{
		{"alice", nil, "alice/web", "alice"},
		{"", carol, "carol/web", "carol"},
		{"alice", carol, "bob/web", "carol"},
		{longName, nil, "long/web", longName[:127]},
	} {
		must(t, push(tt.user, tt.cert, tt.repository))
		if got := next(t, events); got.Repository != tt.repository || got.Actor != tt.want {
			t.Errorf("got %+v, want a push to %s by %s", got, tt.repository, tt.want)
		}
	}

	if err := push("alice", nil, "bob/api"); err == nil || !strings.Contains(err.Error(), "DENIED: this needs a role") {
		t.Errorf("a refused push with a token: %v", err)
	}
}
