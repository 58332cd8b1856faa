package agent

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestTagWithDigest: TAG@DIGEST means the tag, if it has that digest. No command drops one of the two.
func TestTagWithDigest(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "a", group: "hq"}, spec{name: "b", group: "hq"}, spec{name: "p", group: "hq/p"})
		a, b, p := sites["a"], sites["b"], sites["p"]
		other := a.push("app/web:1", image(100, 1))
		a.waitDeliveredEverywhere("app/web:1", other)

		// An older fanoutctl sends it as ref.
		for _, req := range []*adminv1.PublishRequest{{Ref: "app/web:2@"}, {ExactRef: "registry:5000/app/web:2@"}} {
			publish := func(digest string) ([]*adminv1.PublishResponse, error) {
				if req.GetRef() != "" {
					return a.publish(&adminv1.PublishRequest{Ref: req.GetRef() + digest, Wait: true})
				}
				return a.publish(&adminv1.PublishRequest{ExactRef: req.GetExactRef() + digest, Wait: true})
			}
			digest := b.push("app/web:2", image(100, 1))
			all, err := publish(digest)
			if err != nil || all[len(all)-1].GetRef() != "app/web:2" || all[len(all)-1].GetDigest() != digest {
				t.Fatalf("%v: got %v, %v", req, all, err)
			}
			_, err = publish(other)
			requireCode(t, "another digest", err, codes.FailedPrecondition)
			must(t, checkContains(err.Error(), other[:19], digest[:19]))
		}
		a.requirePins()

		_, err := a.publish(&adminv1.PublishRequest{Ref: "app/web:2@" + other, PinFor: durationpb.New(time.Hour)})
		must(t, err)
		a.requirePins(other)

		for range 2 {
			_, err = a.admin.Unpublish(t.Context(), &adminv1.UnpublishRequest{Ref: "app/web:1@" + other})
			must(t, err)
		}
		_, err = a.admin.Undo(t.Context(), &adminv1.UndoRequest{Ref: "app/web:1@" + image(100, 1).Manifest.Digest})
		requireCode(t, "the undo of another digest", err, codes.FailedPrecondition)
		_, err = a.admin.Undo(t.Context(), &adminv1.UndoRequest{Ref: "app/web:1@" + other})
		must(t, err)

		// A command that waits for one digest does not succeed with the next one.
		p.kill()
		digest := a.push("app/web:3", image(100, 1))
		stream, err := a.admin.Publish(t.Context(), &adminv1.PublishRequest{ExactRef: "app/web:3@" + digest, Wait: true})
		must(t, err)
		_, err = stream.Recv()
		must(t, err)
		b.waitServes("app/web:3", digest)
		b.waitServes("app/web:3", a.push("app/web:3", image(100, 1)))
		p.start()
		_, err = receiveAll[adminv1.PublishResponse](stream, nil)
		requireCode(t, "a digest that was replaced", err, codes.Aborted)
	})
}

// TestPins_UnderOtherNames: a node reports the name under which it first pulled an image, so the digest counts.
func TestPins_UnderOtherNames(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq", group: "hq"})["hq"]
		web, part := image(100, 1), image(100, 1)
		for _, ref := range []string{"dev/web:1", "prod/web:1"} {
			hq.waitDeliveredEverywhere(ref, hq.push(ref, web))
		}
		hq.waitDeliveredEverywhere("prod/web:1", hq.push("prod/web:1", image(100, 1))) // pods still run the image before
		hq.pushByDigest("base/nginx", part)
		index := hq.pushIndex("base/nginx", "1", part.Manifest)
		hq.waitDeliveredEverywhere("base/nginx:1", index)
		hq.pushByDigest("ops/web", web) // the catalog does not know that

		digest := web.Manifest.Digest
		for _, c := range []struct {
			id   string
			want []string
		}{
			{"registry.example.com/dev/web@" + digest, []string{"pinned " + pinTag("dev/web", digest), "pinned " + pinTag("prod/web", digest)}},
			{"docker.io/library/nginx@" + part.Manifest.Digest, []string{"pinned " + pinTag("base/nginx", index)}},
			{"ops/web@" + digest, []string{"pinned " + pinTag("ops/web", digest), "unchanged " + pinTag("dev/web", digest),
				"unchanged " + pinTag("prod/web", digest)}},
			{"dev/web@" + image(100, 1).Manifest.Digest, []string{"skipped "}},
		} {
			all, err := hq.publish(&adminv1.PublishRequest{ImageIds: []string{c.id}})
			must(t, err)
			var got []string
			for _, r := range all[:len(all)-1] {
				got = append(got, r.GetOutcome()+" "+r.GetRef())
			}
			if slices.Sort(got); !slices.Equal(got, c.want) {
				t.Errorf("%s: got %q, want %q", c.id, got, c.want)
			}
		}
	})
}
