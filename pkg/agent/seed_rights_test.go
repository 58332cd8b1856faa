package agent

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

// TestSeed_Rights: a publisher exports only their repositories, and only an operator imports.
func TestSeed_Rights(t *testing.T) { inWorld(t, testSeedRights) }

func testSeedRights(t *testing.T) {
	f := newActors(t)
	f.gd.stop()
	alice, ctx := f.alice(f.second), t.Context()
	for _, f.image = range []string{"app/web:1", "team/api:1"} {
		f.push(f.second)
		eventually(t, "the publish", func() error { return drainStream(alice.Publish(ctx, &adminv1.PublishRequest{Ref: f.image})) })
	}
	if _, err := alice.SetAccess(ctx, &adminv1.SetAccessRequest{Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
		{Role: "admin", Users: []string{"alice"}}, {Role: "publisher", Users: []string{"bob"}, Repositories: []string{"team/**"}},
	}}}); err != nil {
		t.Fatal(err)
	}
	bob := seedv1.NewSeedServiceClient(f.connOf("bob", f.second))
	var listed []string
	list, err := bob.ListSeed(ctx, &seedv1.ListSeedRequest{Group: "hq/gd"})
	for err == nil {
		var image *seedv1.ListSeedResponse
		if image, err = list.Recv(); err == nil {
			listed = append(listed, fmt.Sprintf("%s %d %s", image.GetRef(), len(image.GetBlobs()), image.GetProblem()))
		}
	}
	if slices.Sort(listed); len(listed) != 2 || listed[1] != "team/api:1 2 " || !strings.HasPrefix(listed[0], "app/web 0 bob is not allowed") {
		t.Errorf("got %q, %v", listed, err)
	}
	for _, tt := range []struct {
		ref, digestOf string
		want          codes.Code
	}{{"team/api:1", "team/api:1", codes.OK}, {"app/web:1", "app/web:1", codes.PermissionDenied}, {"team/api:1", "app/web:1", codes.NotFound}} {
		rec, _ := f.second.Node.Catalog().Get(refOf(tt.digestOf))
		err := drainStream(bob.ReadSeed(ctx, &seedv1.ReadSeedRequest{Ref: tt.ref, Digest: rec.GetTarget().GetDigest(), Manifest: true}))
		if status.Code(err) != tt.want {
			t.Errorf("%+v: %v", tt, err)
		}
	}
	if err := drainStream(bob.ImportSeed(ctx)); status.Code(err) != codes.PermissionDenied {
		t.Errorf("import: %v", err)
	}
}
