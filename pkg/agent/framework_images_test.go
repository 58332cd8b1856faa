// This file has helpers that push, publish and delete images, and check what a site's registry serves.

package agent

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/rules/waitgoal"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// image returns a new image with random layers of a size.
func image(size, layers int) registrytest.Image {
	var blobs [][]byte
	for range layers {
		blobs = append(blobs, registrytest.Bytes(rand.Uint64(), size))
	}
	return registrytest.NewImage(rand.Uint64(), blobs...)
}

// push pushes an image to the site's registry, and returns its digest.
func (s *site) push(ref string, img registrytest.Image) string {
	s.t.Helper()
	time.Sleep(time.Millisecond) // work takes no virtual time, but agents order pushes by their times
	repo, tag, _ := strings.Cut(ref, ":")
	registrytest.Push(s.t, s.registry, repo, tag, img)
	return img.Manifest.Digest
}

// waitServes waits until the site's registry shows a digest under a ref, and reads the whole image.
func (s *site) waitServes(ref, digest string) {
	s.t.Helper()
	repo, tag, _ := strings.Cut(ref, ":")
	eventually(s.t, s.name+" shows "+ref, func() error {
		d, err := s.registry.Resolve(s.t.Context(), repo, tag)
		if err == nil && d.GetDigest() != digest {
			err = fmt.Errorf("it shows %s, want %s", d.GetDigest(), digest)
		}
		return err
	})
	s.requireIntact(repo, digest)
}

// requireIntact reads an image or an index, and compares its manifest and its blobs with their digests.
func (s *site) requireIntact(repo, digest string) {
	s.t.Helper()
	m, err := s.registry.Manifest(s.t.Context(), repo, digest)
	must(s.t, err)
	var parts struct {
		Config            struct{ Digest string }
		Layers, Manifests []struct{ Digest string }
	}
	must(s.t, json.Unmarshal(m.Content, &parts))
	if got := registry.DigestOf(m.Content); got != digest {
		s.t.Errorf("%s has %s as manifest %s", s.name, got, digest)
	}
	for _, child := range parts.Manifests {
		s.requireIntact(repo, child.Digest)
	}
	if parts.Config.Digest == "" {
		return
	}
	for _, b := range append(parts.Layers, parts.Config) {
		body, err := s.registry.OpenBlob(s.t.Context(), repo, b.Digest, 0, -1)
		must(s.t, err)
		content, err := io.ReadAll(body)
		must(s.t, errors.Join(err, body.Close()))
		if got := registry.DigestOf(content); got != b.Digest {
			s.t.Errorf("%s has %s as blob %s", s.name, got, b.Digest)
		}
	}
}

// checkGone returns an error unless the site's registry answers that it does not have a ref.
func (s *site) checkGone(ref string) error {
	repo, tag, _ := strings.Cut(ref, ":")
	if d, err := s.registry.Resolve(s.t.Context(), repo, tag); !errors.Is(err, registry.ErrNotFound) {
		return fmt.Errorf("%s shows %q under %s (error %v)", s.name, d.GetDigest(), ref, err)
	}
	return nil
}

// waitGone waits until the site's registry no longer has some refs.
func (s *site) waitGone(refs ...string) {
	s.t.Helper()
	for _, ref := range refs {
		eventually(s.t, ref+" goes", func() error { return s.checkGone(ref) })
	}
}

// sign pushes a referrer as a client does: by its digest, and into the fallback tag unless the registry lists it.
func (s *site) sign(repo string, subject registry.Manifest, note string) registry.Manifest {
	s.t.Helper()
	signature := registrytest.NewArtifact("application/vnd.example.signature", note, &subject)
	s.push(repo+":", signature)
	return signature.Manifest
}

// overwriteReferrers overwrites the fallback tag of a subject, like a client that doesn't know the other entries.
// It deletes the tag first, since the embedded registry would keep those entries.
func (s *site) overwriteReferrers(repo string, subject registry.Manifest, referrers ...registry.Manifest) {
	s.t.Helper()
	list := registrytest.NewIndex(referrers...)
	list.Content = bytes.ReplaceAll(list.Content, []byte(`"size"`), []byte(`"artifactType":"application/vnd.example.signature","size"`))
	list.Digest = registry.DigestOf(list.Content)
	tag := registry.FallbackTag(subject.Digest)
	must(s.t, s.registry.DeleteTag(s.t.Context(), repo, tag))
	must(s.t, s.registry.PutManifest(s.t.Context(), repo, tag, list))
}

// waitReferrers waits until the site lists exactly these referrers of a subject, and reads them.
func (s *site) waitReferrers(repo string, subject registry.Manifest, referrers ...registry.Manifest) {
	s.t.Helper()
	eventually(s.t, s.name+" lists the referrers in "+repo, func() error {
		list, err := s.registry.Referrers(s.t.Context(), repo, subject.Digest)
		lacks := func(m registry.Manifest) bool {
			return !slices.ContainsFunc(list, func(d *registry.Descriptor) bool {
				return d.GetDigest() == m.Digest && d.GetArtifactType() != "" && d.GetSize() > 0
			})
		}
		if len(list) != len(referrers) || slices.ContainsFunc(referrers, lacks) {
			return fmt.Errorf("it lists %v: %v", list, err)
		}
		return nil
	})
	for _, m := range referrers {
		s.requireIntact(repo, m.Digest)
	}
}

// deleteByRetention deletes tags as a retention rule does: without a notification.
func (s *site) deleteByRetention(refs ...string) {
	for _, ref := range refs {
		repo, tag, _ := strings.Cut(ref, ":")
		s.faulty.SetTag(repo, tag, "")
	}
}

// waitRecordState waits until a ref is live, expired or deleted in the site's catalog.
func (s *site) waitRecordState(ref, want string) {
	s.t.Helper()
	eventually(s.t, ref+" is "+want, func() error {
		stream, err := s.admin.Images(s.t.Context(), &adminv1.ImagesRequest{All: true})
		got := "unknown"
		for err == nil {
			var m *adminv1.ImagesResponse
			switch m, err = stream.Recv(); {
			case m.GetRef() != ref:
			case m.GetExpired():
				got = "expired"
			case m.GetDeleted():
				got = "deleted"
			default:
				got = "live"
			}
		}
		if got != want {
			return errors.Join(fmt.Errorf("it is %s", got), err)
		}
		return nil
	})
}

// publishAndRequireSites publishes a ref, and checks how many sites have it and are skipped when the wait ends.
func (s *site) publishAndRequireSites(ref string, goal *adminv1.WaitGoal, met bool, ready, offline int) {
	s.t.Helper()
	all, err := s.publish(&adminv1.PublishRequest{Ref: ref, Wait: true, Goal: goal})
	must(s.t, err)
	r := waitgoal.Evaluate(goal, all[len(all)-1].GetWhere())
	if r.IsMet() != met || r.Delivered != ready || len(r.Offline) != offline {
		s.t.Fatalf("%s with %v: %+v", ref, goal, r)
	}
}

// waitRecordCount waits until the site's catalog has a number of live records.
func (s *site) waitRecordCount(records int) {
	s.t.Helper()
	world.Eventually(s.t, time.Hour, func() error {
		stream, err := s.admin.Images(s.t.Context(), &adminv1.ImagesRequest{Local: true})
		n := -1
		for ; err == nil; n++ {
			_, err = stream.Recv()
		}
		if n != records {
			time.Sleep(10 * time.Second)
			return fmt.Errorf("%s has %d records (%w), want %d", s.name, n, err, records)
		}
		return nil
	})
}

// pushBuilds pushes a small image to each tag, a second apart, and returns the last digest.
func (s *site) pushBuilds(repo string, tags ...string) (digest string) {
	for _, tag := range tags {
		time.Sleep(time.Second)
		digest = s.push(repo+":"+tag, image(100, 1))
	}
	return digest
}

// releaseTags returns the sorted tags of a repository, without signatures, pins and holds.
func (s *site) releaseTags(repo string) (tags []string) {
	for tag, err := range s.registry.Tags(s.t.Context(), repo) {
		if err == nil && catalog.IsRelease(tag) && !registry.IsHoldTag(tag) {
			tags = append(tags, tag)
		}
	}
	slices.Sort(tags)
	return tags
}

// requireSettledTags checks the tags of a repository after the time that a site needs to remove tags and their records.
func (s *site) requireSettledTags(repo, want string) {
	s.t.Helper()
	time.Sleep(2 * time.Minute)
	if got := strings.Join(s.releaseTags(repo), " "); got != want {
		s.t.Fatalf("%s has the tags %q of %s, want %q", s.name, got, repo, want)
	}
}

// publishSkippingOffline publishes a ref, and wants two copies, with those at the given sites below headquarters.
func (s *site) publishSkippingOffline(ref, digest string, below ...string) {
	s.t.Helper()
	goal := &adminv1.WaitGoal{SkipOffline: true, Staged: true}
	all, err := s.publish(&adminv1.PublishRequest{Ref: ref, Wait: true, Goal: goal})
	must(s.t, err)
	last := all[len(all)-1]
	met := waitgoal.Evaluate(goal, last.GetWhere()).IsMet()
	if !met || last.GetDigest() != digest || last.GetCopies() != 2 || !slices.Equal(last.GetCopiesBelow(), below) {
		s.t.Fatalf("%s, want %s with copies at %v: %v", ref, digest, below, last)
	}
}

// publishKeepsWaiting wants a publish to be still running after a minute, with a note that contains all words.
func (s *site) publishKeepsWaiting(req *adminv1.PublishRequest, words ...string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	stream, err := s.admin.Publish(ctx, req)
	must(s.t, err)
	note := ""
	for err == nil {
		var p *adminv1.PublishResponse
		if p, err = stream.Recv(); err == nil {
			note = p.GetMessage()
		}
	}
	requireCode(s.t, "the publish", err, codes.DeadlineExceeded)
	must(s.t, checkContains(note, words...))
}

// publish returns the responses to a publish.
func (s *site) publish(req *adminv1.PublishRequest) (all []*adminv1.PublishResponse, err error) {
	stream, err := s.admin.Publish(s.t.Context(), req)
	for err == nil {
		var p *adminv1.PublishResponse
		if p, err = stream.Recv(); err == nil {
			all = append(all, p)
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return all, err
}

// pinIDs pins image IDs, and wants an outcome for each.
func (s *site) pinIDs(least time.Duration, want map[string]string) {
	s.t.Helper()
	req := &adminv1.PublishRequest{}
	if least > 0 {
		req.PinFor = durationpb.New(least)
	}
	for id := range want {
		req.ImageIds = append(req.ImageIds, id)
	}
	all, err := s.publish(req)
	if err != nil || len(all) != len(want)+1 {
		s.t.Fatalf("%v, %v", all, err)
	}
	for _, p := range all[:len(want)] {
		if p.GetOutcome() != want[p.GetImageId()] {
			s.t.Errorf("got %v, want %s", p, want[p.GetImageId()])
		}
	}
}

func (s *site) pushByDigest(repo string, img registrytest.Image) string {
	s.t.Helper()
	registrytest.Push(s.t, s.registry, repo, img.Manifest.Digest, img)
	return img.Manifest.Digest
}

// pushIndex pushes an index of images that the repository has.
func (s *site) pushIndex(repo, reference string, parts ...registry.Manifest) string {
	s.t.Helper()
	index := registrytest.NewIndex(parts...)
	if reference == "" {
		reference = index.Digest
	}
	must(s.t, s.registry.PutManifest(s.t.Context(), repo, reference, index))
	return index.Digest
}

func pinTag(repo, digest string) string { return catalog.PinRef(repo, digest).String() }

// requirePins wants exactly the pins of some digests in the catalog.
func (s *site) requirePins(digests ...string) {
	s.t.Helper()
	doc, err := getDocument[view.Images](s, "images")
	must(s.t, err)
	var pins []string
	for _, image := range doc.Images {
		if strings.Contains(image.Ref, "@") {
			pins = append(pins, image.Ref)
		}
	}
	if err := checkContains(strings.Join(pins, " "), digests...); err != nil || len(pins) != len(digests) {
		s.t.Fatalf("the pins are %v, want %v", pins, digests)
	}
}

// timeUntilServed returns how long after a change the site's fake registry shows a digest under a ref; "" means no tag.
func (s *site) timeUntilServed(ref, digest string, change func()) time.Duration {
	s.t.Helper()
	repo, tag, _ := strings.Cut(ref, ":")
	began := time.Now()
	for change(); s.faulty.Tag(repo, tag) != digest; time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			s.t.Fatalf("%s does not show %q under %s", s.name, digest, ref)
		}
	}
	return time.Since(began)
}

func (s *site) digestOf(ref string) string {
	s.t.Helper()
	repo, tag, _ := strings.Cut(ref, ":")
	d, err := s.registry.Resolve(s.t.Context(), repo, tag)
	must(s.t, err)
	return d.GetDigest()
}

func (s *site) purge(ref string) *adminv1.PurgeResponse {
	s.t.Helper()
	r, err := s.admin.Purge(s.t.Context(), &adminv1.PurgeRequest{Ref: ref})
	must(s.t, err)
	return r
}

// waitManifestsGone waits until the site's registry has none of some manifests.
func (s *site) waitManifestsGone(repo string, digests ...string) {
	s.t.Helper()
	for _, d := range digests {
		eventually(s.t, s.name+" has removed "+d, func() error { return s.checkGone(repo + ":" + d) })
	}
}

// pinFor pins a new image, and returns its digest.
func (s *site) pinFor(d time.Duration) string {
	digest := s.pushByDigest("ops/operand", image(100, 1))
	s.pinIDs(d, map[string]string{"hq.example/ops/operand@" + digest: "pinned"})
	return digest
}

// notify reports a push to an agent, like a registry.
func (s *site) notify(repo, tag, digest string) {
	s.t.Helper()
	body := fmt.Sprintf(`{"events": [{"id": "1", "timestamp": %q, "action": "push",
		"target": {"mediaType": %q, "digest": %q, "repository": %q, "tag": %q}}]}`,
		time.Now().Format(time.RFC3339Nano), registry.MediaTypeOCIManifest, digest, repo, tag)
	resp, err := s.http.Post("http://"+s.host.Addr(7402)+"/hooks/distribution", "application/json", strings.NewReader(body))
	must(s.t, err)
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		s.t.Fatalf("the hook of %s says %s", s.name, resp.Status)
	}
}

// appLayer returns a version of a layer of about 250 kB, compressed as Docker does. Each version changes 1 kB.
func appLayer(version int) []byte {
	layer, found := appLayers.Load(version)
	if !found {
		layer = newAppLayer(version)
		appLayers.Store(version, layer)
	}
	return bytes.Clone(layer.([]byte))
}

// appLayers has the layers by version. Many tests need the same ones, and compressing them takes long.
var appLayers sync.Map

func newAppLayer(version int) []byte {
	random := rand.New(rand.NewPCG(1, 1))
	var text, layer bytes.Buffer
	for text.Len() < 600_000 {
		fmt.Fprintf(&text, "value%x = %d\n", random.Uint32(), random.IntN(1000))
	}
	for v := range version {
		copy(text.Bytes()[(v+1)*20_000:], registrytest.Bytes(uint64(v), 1000))
	}
	w := gzip.NewWriter(&layer)
	_, _ = w.Write(text.Bytes())
	_ = w.Close()
	return layer.Bytes()
}

// appImage returns a version of an image: a layer that never changes, and appLayer.
func appImage(version int) registrytest.Image {
	return registrytest.NewImage(uint64(version), registrytest.Bytes(7, 40_000), appLayer(version))
}

func (s *site) unpublish(ref string) {
	s.t.Helper()
	_, err := s.admin.Unpublish(s.t.Context(), &adminv1.UnpublishRequest{Ref: ref})
	must(s.t, err)
}

func (s *site) deleteTag(ref string) {
	s.t.Helper()
	time.Sleep(time.Millisecond) // as in push
	repo, tag, _ := strings.Cut(ref, ":")
	must(s.t, s.registry.DeleteTag(s.t.Context(), repo, tag))
}

// requireTagStays checks that a tag shows a digest after a long time.
func (s *site) requireTagStays(ref, digest string) {
	s.t.Helper()
	time.Sleep(3 * time.Minute)
	if got := s.faulty.Tags()[ref]; got != digest {
		s.t.Fatalf("%s shows %q, want %q", ref, got, digest)
	}
}

// publishAndRequireCopies publishes a ref, and checks how many copies are counted.
func (s *site) publishAndRequireCopies(ref string, want uint32) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	stream, err := s.admin.Publish(ctx, &adminv1.PublishRequest{Ref: ref})
	must(s.t, err)
	var last *adminv1.PublishResponse
	for m, err := stream.Recv(); !errors.Is(err, io.EOF); m, err = stream.Recv() {
		must(s.t, err)
		last = m
	}
	if last.GetCopies() != want {
		s.t.Errorf("%s counts %d copies of %s, want %d", s.name, last.GetCopies(), ref, want)
	}
}

// pull reads an image by its tag, as a node does.
func (s *site) pull(ctx context.Context, repo, tag string) error {
	m, err := s.registry.Manifest(ctx, repo, tag)
	if err != nil {
		return err
	}
	parsed, err := registry.ParseManifest(m)
	for _, b := range parsed.Blobs {
		body, err := s.registry.OpenBlob(ctx, repo, b.GetDigest(), 0, -1)
		if err != nil {
			return err
		}
		content, err := io.ReadAll(body)
		body.Close()
		if err != nil {
			return fmt.Errorf("blob %s ends after %d of %d bytes: %w", b.GetDigest(), len(content), b.GetSize(), err)
		}
		if registry.DigestOf(content) != b.GetDigest() {
			return fmt.Errorf("blob %s is damaged", b.GetDigest())
		}
	}
	return err
}

// deliverReleases pushes a new release to each ref, and waits until all sites have it.
func (s *site) deliverReleases(refs ...string) (images []registrytest.Image) {
	s.t.Helper()
	for _, ref := range refs {
		img := image(releaseSize, 1)
		s.waitDeliveredEverywhere(ref, s.push(ref, img))
		images = append(images, img)
		time.Sleep(time.Minute)
	}
	return images
}
