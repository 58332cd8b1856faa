package agent

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestBadReferrer: a signature that can't be carried keeps neither the image nor good signatures away, whether it was
// made before or after the image was published, and is reported as one that is not published.
func TestBadReferrer(t *testing.T) { inWorld(t, testBadReferrer) }

func testBadReferrer(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	const repo = "app/signed"
	img := hq.putArtifact(repo, "", nil, layerWithRightSize([]byte("an image")))
	bad := hq.putReferrer(repo, img, layer{[]byte("broken before"), 1})
	good := hq.putReferrer(repo, img, layerWithRightSize([]byte("good before")))
	hq.putArtifact(repo, "1", nil, layerWithRightSize([]byte("an image")))
	gd.waitServes(repo+":1", img.GetDigest())
	gd.waitReferrers(repo, img.GetDigest(), good)
	reported := func(digest string) {
		t.Helper()
		eventually(t, "the signature that is left out is reported", func() error {
			p := hq.refs.Unpublished(refOf(repo + ":1"))
			if !p.GetReferrers() || !strings.Contains(p.GetReason(), digest) || p.GetTrouble().GetCause() != "referrers-left-out" {
				return fmt.Errorf("unpublished: %v", p)
			}
			return nil
		})
		hq.waitRefState(repo+":1", "") // the image itself is as it should be
	}
	reported(bad)
	later := hq.putReferrer(repo, img, layer{[]byte("broken after"), 1})
	more := hq.putReferrer(repo, img, layerWithRightSize([]byte("good after")))
	gd.waitReferrers(repo, img.GetDigest(), good, more)
	reported(later)
	if _, err := gd.Registry.Manifest(t.Context(), repo, bad); err == nil {
		t.Error("the bad signature was delivered")
	}
}

// TestBadReferrer_InTheCatalog: a signature with a wrong size that an earlier version published keeps neither the image
// nor good signatures from a site, whether the image has the layer too or not.
func TestBadReferrer_InTheCatalog(t *testing.T) { inWorld(t, testBadReferrerInTheCatalog) }

func testBadReferrerInTheCatalog(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	const repo = "app/signed"
	img := hq.putArtifact(repo, "", nil, layerWithRightSize([]byte("an image")))
	get := func(digest string) *catalogv1.Descriptor {
		m, err := hq.Registry.Manifest(t.Context(), repo, digest)
		must(t, err)
		return &catalogv1.Descriptor{MediaType: m.MediaType, Digest: digest, Size: int64(len(m.Content))}
	}
	var all []*catalogv1.Descriptor
	for _, x := range []layer{{[]byte("an image"), 3}, {[]byte("its own"), 3}} {
		all = append(all, get(hq.putReferrer(repo, img, x)))
	}
	good := hq.putReferrer(repo, img, layerWithRightSize([]byte("a good one")), layerWithRightSize([]byte("{}")))
	hq.publishUnchecked(repo+":1", img, append(all, get(good))...)
	gd.waitServes(repo+":1", img.GetDigest())
	gd.waitReferrers(repo, img.GetDigest(), good)
}

// TestReferrers_AfterPromotion: an image was promoted into another repository, and its first tag has a newer one since. A
// signature that is made in the first repository follows all the same, also after a hundred newer rollouts.
func TestReferrers_AfterPromotion(t *testing.T) { inWorld(t, testReferrersAfterPromotion) }

func testReferrersAfterPromotion(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	img := hq.putArtifact("stage/app", "1", nil, layerWithRightSize([]byte("an image")))
	gd.waitServes("stage/app:1", img.GetDigest())
	gd.waitServes("stage/app:1", hq.putArtifact("stage/app", "1", nil, layerWithRightSize([]byte("a newer image"))).GetDigest())
	s := hq.admin
	first, err := s.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"stage/app:1@" + img.GetDigest()}, To: "prod/app", As: "live"})
	must(t, err)
	gd.waitServes("prod/app:live", img.GetDigest())
	signature := hq.putReferrer("stage/app", img, layerWithRightSize([]byte("a signature")))
	gd.waitReferrers("prod/app", img.GetDigest(), signature)
	hq.waitPhase(first.GetRollout().GetId(), catalog.RolloutSucceeded)
	for i := range 101 {
		next := hq.rolloutOf(fmt.Sprintf("x%d", i), []string{"stage/app:1"}, sameRef, "hq")
		next.Items, next.Unchanged = nil, next.GetItems()
		hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: next}}})
	}
	if r := hq.Node.Catalog().Rollout(first.GetRollout().GetId()); r != nil { // else the root was faster
		packed, err := catalog.Archive(r)
		must(t, err)
		hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_ArchiveRollout{ArchiveRollout: &catalogv1.ArchiveRollout{Rollout: packed}}})
	}
	gd.waitReferrers("prod/app", img.GetDigest(), signature, hq.putReferrer("stage/app", img, layerWithRightSize([]byte("a later signature"))))
}

// TestManyReferrers: the number of requests to a registry grows with the number of referrers, and not faster.
func TestManyReferrers(t *testing.T) { inWorld(t, testManyReferrers) }

func testManyReferrers(t *testing.T) {
	c := newCountingRegistry(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": newGate(t, c.url)}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	requests := func(n int) (total int) {
		repo := fmt.Sprintf("app/r%d", n)
		img := hq.putArtifact(repo, "", nil, layerWithRightSize([]byte("an image")))
		var all []string
		for i := range n {
			all = append(all, hq.putReferrer(repo, img, layerWithRightSize(fmt.Appendf(nil, "signature %d", i))))
		}
		c.reset()
		hq.putArtifact(repo, "1", nil, layerWithRightSize([]byte("an image")))
		gd.waitServes(repo+":1", img.GetDigest())
		gd.waitReferrers(repo, img.GetDigest(), all...)
		return c.of("PUT manifests")
	}
	few, many := requests(10), requests(40)
	t.Logf("%d manifests are put for 10 referrers, and %d for 40", few, many)
	if few > 10+5 || many > 40+5 {
		t.Errorf("%d manifests are put for 10 referrers, and %d for 40", few, many)
	}
}

// TestFindReferrers_Room: a record has a limited number of referrers. It keeps those that it has, and adds
// new ones by digest. Invalid ones don't count towards the limit, and the rest is counted.
func TestFindReferrers_Room(t *testing.T) { inWorld(t, testFindReferrersRoom) }

func testFindReferrersRoom(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	const repo = "app/signed"
	img := hq.putArtifact(repo, "", nil, layerWithRightSize([]byte("an image")))
	var good []string
	for i := range 6 {
		good = append(good, hq.putReferrer(repo, img, layerWithRightSize(fmt.Appendf(nil, "good %d", i))))
	}
	for i := range 3 {
		hq.putReferrer(repo, img, layer{fmt.Appendf(nil, "bad %d", i), 1})
	}
	slices.Sort(good)
	_, closure, err := hq.content.ReadClosure(t.Context(), repo, img.GetDigest())
	must(t, err)
	known := []*catalogv1.Descriptor{{Digest: good[5]}}
	for room, want := range map[int][]string{0: good[5:], 2: {good[0], good[1], good[5]}, 5: good, 9: good} {
		here, err := hq.publisher.FindReferrers(t.Context(), refOf(repo+":1"), closure.Manifests, known, room)
		must(t, err)
		var got []string
		for _, d := range here.Found {
			got = append(got, d.GetDigest())
		}
		if !slices.Equal(got, want) {
			t.Errorf("%d may be added: found %v, want %v", room, got, want)
		}
		if n := len(got) + len(here.LeftOut.Reasons) + here.LeftOut.Surplus; n != 9 || len(here.Listed) != 9 {
			t.Errorf("%d may be added: %d of 9 are counted: %v", room, n, &here.LeftOut)
		}
	}
}
