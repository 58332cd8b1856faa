package agent

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestPins_WithinRoles: a digest is pinned in the repositories that the user may publish, and no other one is named.
func TestPins_WithinRoles(t *testing.T) { inWorld(t, testPinsWithinRoles) }

func testPinsWithinRoles(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	shared, secret := registrytest.NewImage(1, []byte("shared")).Manifest, registrytest.NewImage(2, []byte("secret")).Manifest
	for repo, m := range map[string]registry.Manifest{"prod/web": shared, "dev/web": shared, "secret/db": secret} {
		eventually(t, repo+" is published", func() error {
			_, err := f.hq.publisher.ProposePublish(t.Context(), &catalogv1.Publish{Repository: repo, Tag: "1",
				Target: &catalogv1.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: int64(len(m.Content))}}, "test")
			return err
		})
	}
	setRoles(t, f.hq.admin, role("admin", "alice"),
		&catalogv1.AccessBinding{Role: "publisher", Users: []string{"ci"}, Repositories: []string{"prod/**"}})
	ci := f.userClient("ci", f.hq)
	for id, want := range map[string]string{
		"dev/web@" + shared.Digest:      "pinned " + catalog.PinRef("prod/web", shared.Digest).String(),
		"docker.io/db@" + secret.Digest: "skipped ",
		"secret/db@" + secret.Digest:    "failed ",
	} {
		stream, err := ci.Publish(t.Context(), &adminv1.PublishRequest{ImageIds: []string{id, "end"}})
		var got []string
		for err == nil {
			var r *adminv1.PublishResponse
			if r, err = stream.Recv(); r.GetImageId() == "end" {
				break // the image has no content, so its copies never come
			} else if err == nil {
				got = append(got, r.GetOutcome()+" "+r.GetRef())
			}
			if !strings.HasPrefix(id, "secret") && strings.Contains(r.GetMessage(), "secret") {
				t.Errorf("%s: %v", id, r)
			}
		}
		if err != nil && !errors.Is(err, io.EOF) || !slices.Equal(got, []string{want}) {
			t.Errorf("%s: got %q, %v; want %q", id, got, err, want)
		}
	}
	for repo, want := range map[string]codes.Code{"dev/web": codes.PermissionDenied, "prod/web": codes.FailedPrecondition} {
		stream, err := ci.Publish(t.Context(), &adminv1.PublishRequest{ExactRef: repo + ":1@" + secret.Digest})
		if err == nil {
			_, err = stream.Recv()
		}
		if status.Code(err) != want {
			t.Errorf("a tag of %s with another digest: got %v, want %v", repo, err, want)
		}
	}
}
