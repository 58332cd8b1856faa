package agent

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// besideOneHarbor starts the members a, b and c of a group, and other sites.
func besideOneHarbor(t *testing.T, group string, others ...spec) *oneHarbor {
	g := prepareBesideOneHarbor(t, group, others...)
	for _, s := range g.all {
		s.start()
	}
	for _, s := range g.all {
		s.waitReady()
	}
	return g
}

// Pipelines push one image after another to a Harbor that answers its agents slowly. No agent writes their tags.
func TestOneHarbor_OverwritesNoPush(t *testing.T) { inWorld(t, testOneHarborOverwritesNoPush) }

func testOneHarborOverwritesNoPush(t *testing.T) {
	g := besideOneHarbor(t, "hq", spec{name: "gd-a", group: "hq/gd"})
	a := g.members[0]
	fast := g.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
		if r.UserAgent() != "docker" {
			time.Sleep(rand.N(500 * time.Millisecond))
		}
		return false
	}})
	last := make([]string, 4)
	var pipelines sync.WaitGroup
	for i := range last {
		pipelines.Go(func() {
			for range 12 {
				last[i] = a.push(fmt.Sprint("app/web:", i), image(200, 1))
				time.Sleep(500*time.Millisecond + rand.N(1500*time.Millisecond))
			}
		})
	}
	pipelines.Wait()
	fast()
	time.Sleep(30 * time.Second) // longer than a member waits before it takes a delivery over
	for i := range last {
		ref := fmt.Sprint("app/web:", i)
		for _, w := range g.TagWrites(ref) {
			if w.By != "docker" {
				t.Errorf("a push was taken for a rival: %s has written %s", w.By, ref)
			}
		}
	}
	for c := range a.agent.Node.Catalog().AllConflicts() {
		t.Errorf("a push was taken for a rival: %v", c)
	}
	for i, digest := range last {
		a.waitDeliveredEverywhere(fmt.Sprint("app/web:", i), digest)
	}
	a.publishAndRequireCopies("app/web:0", 1)
	a.waitSharing("b", "a", "c")
}

// The result survives restarts while a member is down, and a member without data learns of that one from the third.
func TestOneHarbor_MemberIsDown(t *testing.T) { inWorld(t, testOneHarborMemberIsDown) }

func testOneHarborMemberIsDown(t *testing.T) {
	g := besideOneHarbor(t, "hq")
	a, b, c := g.members[0], g.members[1], g.members[2]
	a.waitDeliveredEverywhere("app/web:1", a.push("app/web:1", image(200, 1)))
	time.Sleep(time.Minute)
	before := g.uploads(registry.MarkerRepository)
	time.Sleep(2 * time.Minute)
	if n := g.uploads(registry.MarkerRepository) - before; n > 0 {
		t.Errorf("%d blobs were written at rest", n)
	}

	a.host.PowerOff()
	a.kill()
	b.kill()
	c.stop()
	must(t, os.Truncate(filepath.Join(c.dir, "data/store/meta.db"), 3*4096))
	c.supervised = true // so that it moves the damaged file aside
	b.start()
	c.start()
	b.waitReady()
	c.waitReady()
	b.waitSharing("b", "a", "c")
	b.waitSharing("c", "a", "b")
	c.push("app/web:1", image(200, 1))
	c.publishAndRequireCopies("app/web:1", 1)
}

// A member loses its store with the name of the storage, and no probe finds the others, which are down. The witnesses keep the
// group working.
func TestOneHarbor_NameIsLostWhileOthersAreDown(t *testing.T) {
	inWorld(t, testOneHarborNameIsLostWhileOthersAreDown)
}

func testOneHarborNameIsLostWhileOthersAreDown(t *testing.T) {
	const ref = "app/web:1"
	g := besideOneHarbor(t, "hq", spec{name: "v", group: "hq", extra: witness}, spec{name: "w", group: "hq", extra: witness})
	a, b, c := g.members[0], g.members[1], g.members[2]
	time.Sleep(time.Minute) // all have the name
	b.kill()
	c.kill()
	time.Sleep(time.Minute) // the others have a leader

	// The second push follows so soon that only the shared registry shows their order.
	a.push(ref, image(200, 1))
	a.waitRecordState(ref, "live")
	a.kill()
	newer := a.push(ref, image(200, 1))

	b.damageFile("store/meta.db", "zeros")
	b.supervised = true // so that it moves the damaged file aside
	b.start()
	b.waitReady()
	time.Sleep(time.Minute) // it has decided about the tag
	b.waitSharing("b", "a", "c")

	a.start()
	c.start()
	a.waitReady()
	a.waitDeliveredEverywhere(ref, newer)
}

// A member that has no account yet can't be asked. publish does not wait for a second copy there, and no rollout fails.
func TestOneHarbor_MemberWithoutAccount(t *testing.T) { inWorld(t, testOneHarborMemberWithoutAccount) }

func testOneHarborMemberWithoutAccount(t *testing.T) {
	g := prepareBesideOneHarbor(t, "hq")
	a, c := g.members[0], g.members[2]
	noAccount := fmt.Sprintf("registry: {type: harbor, url: %q}\n", g.URL)
	c.settings = strings.Replace(c.settings, c.extra, noAccount, 1)
	for _, s := range g.members {
		s.start()
	}
	a.waitReady()
	a.waitSiteState("c", "degraded")
	a.waitSharing("a", "b")
	a.push("app/web:1", image(200, 1))
	a.publishAndRequireCopies("app/web:1", 1)
	a.promote("app/web:1", "stable", `{name: all, groups: ["**"]}`).waitPhase("succeeded", 1)
	c.restartWith(noAccount, c.extra)
	a.waitSharing("a", "b", "c")
}

// The others speak for a member that is down, so that no command waits for it or refuses because of it.
func TestOneHarbor_ReleaseWithoutMember(t *testing.T) { inWorld(t, testOneHarborReleaseWithoutMember) }

func testOneHarborReleaseWithoutMember(t *testing.T) {
	g := besideOneHarbor(t, "hq", spec{name: "gd-a", group: "hq/gd"})
	a, b := g.members[0], g.members[1]
	digest := a.push("app/web:1", image(200, 1))
	a.waitDeliveredEverywhere("app/web:1", digest)
	// In the group's first seconds, the members may still have different names for their storage. Only the same name
	// proves that a member that is down shares it.
	eventually(t, "the members agree on the name", func() error {
		members := b.agent.Node.Catalog().Members()
		differs := func(m *catalogv1.Member) bool { return m.GetShared() == "" || m.GetShared() != members[0].GetShared() }
		if slices.ContainsFunc(members, differs) {
			return fmt.Errorf("the members are %v", members)
		}
		return nil
	})
	a.host.PowerOff()
	a.kill()
	b.waitSiteState("a", "unreachable")
	b.promote("app/web:1", "stable", `{name: all, groups: ["**"], onOffline: wait}`).waitPhase("succeeded", 1)
	b.waitDeliveredEverywhere("app/web:stable", digest)
	why, err := b.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:stable", Site: "a"})
	if err != nil || why.GetState() != "delivered" || len(why.GetNotes()) > 0 {
		t.Errorf("why says %v, %v", why, err)
	}
}

// Only the store of a lost member knew of a hold. The others remove it, since nothing needs it.
func TestOneHarbor_HoldOfLostMember(t *testing.T) { inWorld(t, testOneHarborHoldOfLostMember) }

func testOneHarborHoldOfLostMember(t *testing.T) {
	g := besideOneHarbor(t, "hq")
	a, b := g.members[0], g.members[1]
	digest := a.push("app/web:1", image(200, 1))
	a.waitDeliveredEverywhere("app/web:1", digest)
	a.stop()
	_, err := b.admin.RemoveMember(t.Context(), &adminv1.RemoveMemberRequest{Site: "a"})
	must(t, err)
	g.SetTag("app/web", local.HoldTag(digest), digest)
	sweeper := b.agent.secondSweeper()
	eventually(t, "the hold goes", func() error {
		return errors.Join(sweeper.Sweep(t.Context(), true), b.checkGone("app/web:"+local.HoldTag(digest)))
	})
}

// copyImages copies all blobs and tags, as a backup does.
func copyImages(t *testing.T, from, to *world.Registry) {
	to.SetProject("fanout", harbortest.Project{})
	client := to.Client()
	for _, r := range from.Requests() { // also the blobs that no manifest names
		repo, _, isUpload := strings.Cut(strings.TrimPrefix(r.Path, "/v2/"), "/blobs/uploads/")
		if _, hex, found := strings.Cut(r.Query, "digest=sha256%3A"); isUpload && found {
			digest := "sha256:" + hex[:64]
			content, _ := from.Content(repo, digest)
			_, err := client.PushBlob(t.Context(), repo, digest, registrytest.Whole(content))
			must(t, err)
		}
	}
	for ref, digest := range from.Tags() {
		repo, tag, _ := strings.Cut(ref, ":")
		content, _ := from.Content(repo, digest)
		to.PutManifest(repo, tag, registry.MediaTypeOCIManifest, content)
	}
}

// A member gets an exact copy of the Harbor, with its marker. That is a second registry, and its old tags are no pushes.
func TestOneHarbor_CopyIsNotShared(t *testing.T) { inWorld(t, testOneHarborCopyIsNotShared) }

func testOneHarborCopyIsNotShared(t *testing.T) {
	const ref = "app/web:1"
	g, second := besideOneHarbor(t, "hq"), newHarbor(t, "copy")
	a, c := g.members[0], g.members[2]
	a.waitDeliveredEverywhere(ref, a.push(ref, image(200, 1)))
	time.Sleep(time.Minute)
	c.stop()
	copyImages(t, g.Registry, second)
	newer := a.push(ref, image(200, 1))
	a.publishAndRequireCopies(ref, 1)

	c.restartWith(g.URL, second.URL)
	c.registry = second.Client()
	c.waitServes(ref, newer)
	a.waitSharing("c")
	a.waitSharing("a", "b")
	a.publishAndRequireCopies(ref, 2)

	c.restartWith(second.URL, g.URL)
	a.waitSharing("a", "b", "c")
	a.waitDeliveredEverywhere(ref, newer)
	a.requireNoConflicts()
}

// Only one member can't use the Harbor. It passes a publish on, and neither that nor a rollout waits for it.
func TestOneHarbor_OneMemberIsCutOff(t *testing.T) { inWorld(t, testOneHarborOneMemberIsCutOff) }

func testOneHarborOneMemberIsCutOff(t *testing.T) {
	g, broken := besideOneHarbor(t, "hq"), newHarbor(t, "broken")
	broken.AddFault(harbortest.Fault{Status: http.StatusServiceUnavailable})
	a := g.members[0]
	behind := g.putProxyBefore(a)
	a.waitDeliveredEverywhere("app/web:1", a.push("app/web:1", image(200, 1)))
	behind.Store(broken)
	digest := a.push("app/web:2", image(200, 1))
	a.publishAndRequireCopies("app/web:2", 1)
	a.waitDeliveredEverywhere("app/web:2", digest)
	a.promote("app/web:2", "stable", `{name: all, groups: ["**"]}`).waitPhase("succeeded", 1)

	// The state of that member is marked as another one's, so that it is never taken for a second copy.
	eventually(t, "only a has a stand-in", func() error {
		stream, err := a.admin.Where(t.Context(), &adminv1.WhereRequest{Ref: "app/web:2"})
		must(t, err)
		where, err := stream.Recv()
		must(t, err)
		marked := slices.DeleteFunc(where.GetSites(), func(s *adminv1.SiteRef) bool { return s.GetStandIn() == "" })
		if len(marked) != 1 || marked[0].GetSite() != "a" {
			return fmt.Errorf("these have one: %v", marked)
		}
		return nil
	})
}

// One member is cut off from the others while a push ends a purge. It must not delete the image that they deliver again.
func TestOneHarbor_PurgeEndsWhileMemberIsCutOff(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		g := besideOneHarbor(t, "hq/gd", spec{name: "hq-a", group: "hq"})
		hq, a, b, c := g.all["hq-a"], g.members[0], g.members[1], g.members[2]
		img := image(200, 1)
		digest := hq.push("app/web:1", img)
		hq.waitDeliveredEverywhere("app/web:1", digest)
		hq.purge("app/web:1")
		hq.waitRefStatus("app/web:1", c.name, purgeIs(view.PurgeAwaitsGC))

		c.linkTo(a).Cut()
		c.linkTo(b).Cut()
		hq.push("app/web:1", img)
		a.waitServes("app/web:1", digest)

		// A purge is repeated at the interval of sweeps. The others would soon repair a deletion, so look often.
		for range 3 * config.DefaultSweep / time.Second {
			time.Sleep(time.Second)
			if _, has := g.Content("app/web", digest); !has {
				t.Fatal("the image was deleted")
			}
		}
	})
}

// The Harbor is restored from a backup that is newer than all that one member has seen, so its marker shows no loss.
func TestOneHarbor_RestoredWhileMemberIsDown(t *testing.T) {
	inWorld(t, testOneHarborRestoredWhileMemberIsDown)
}

func testOneHarborRestoredWhileMemberIsDown(t *testing.T) {
	const ref = "app/web:1"
	g, backup := besideOneHarbor(t, "hq", spec{name: "gd-a", group: "hq/gd"}), newHarbor(t, "backup")
	a, c := g.members[0], g.members[2]
	a.waitDeliveredEverywhere(ref, a.push(ref, image(200, 1)))
	time.Sleep(time.Minute)
	c.stop()
	copyImages(t, g.Registry, backup)
	newer := a.push(ref, image(200, 1))
	a.waitDeliveredEverywhere(ref, newer)
	time.Sleep(time.Minute)
	for _, s := range g.members {
		s.stop()
	}
	writable := backup.AddFault(harbortest.Fault{Match: harbortest.On("PUT", "app/web"), Status: http.StatusServiceUnavailable})
	for _, s := range g.members {
		s.restartWith(g.URL, backup.URL)
	}
	c.waitReady()
	if look, err := c.agent.admin.LookUp(t.Context(), ref); err != nil || look.GetFound() != "nothing" {
		t.Errorf("a promotion would take the image of the backup for a push: %v, %v", look, err)
	}
	writable()
	a.registry = backup.Client()
	a.waitServes(ref, newer)
	a.waitDeliveredEverywhere(ref, newer)
	if revision := a.agent.Node.Catalog().Position().GetRevision(); revision != 2 {
		t.Errorf("two pushes have led to revision %d", revision)
	}
}

// The name of a member's registry moves to an exact copy, without a restart or an outage that the agent could notice.
func TestOneHarbor_NameMovesToCopy(t *testing.T) {
	for _, group := range []string{"hq", "hq/gd"} {
		t.Run(group, func(t *testing.T) {
			inWorld(t, func(t *testing.T) { testOneHarborNameMovesToCopy(t, group) })
		})
	}
}

func testOneHarborNameMovesToCopy(t *testing.T, group string) {
	const ref = "app/web:1"
	var above []spec
	if group != "hq" {
		above = append(above, spec{name: "hq-a", group: "hq"})
	}
	g, second := besideOneHarbor(t, group, above...), newHarbor(t, "copy")
	hq, c := cmp.Or(g.all["hq-a"], g.members[0]), g.members[2]
	behind := g.putProxyBefore(c)
	hq.waitDeliveredEverywhere(ref, hq.push(ref, image(200, 1)))
	time.Sleep(time.Minute)
	hq.waitSharing("c", "a", "b") // although its address differs

	copyImages(t, g.Registry, second)
	behind.Store(second)
	c.registry = second.Client()
	newer := hq.push(ref, image(200, 1))
	c.waitServes(ref, newer)
	hq.waitDeliveredEverywhere(ref, newer)
	hq.waitSharing("c")
}

// Members with registry.shared keep it, whatever a probe says. The others follow them.
func TestOneHarbor_KeyWins(t *testing.T) { inWorld(t, testOneHarborKeyWins) }

func testOneHarborKeyWins(t *testing.T) {
	g := besideOneHarbor(t, "hq")
	a, b, c := g.members[0], g.members[1], g.members[2]
	a.restartWith("type: harbor", "shared: one, type: harbor")
	until(t, "all have the name of the key", func() bool { return c.agent.Node.Catalog().Member("b").GetShared() == "one" })
	c.waitSharing("a", "b", "c")
	b.restartWith("type: harbor", "shared: two, type: harbor")
	c.waitSharing("a", "c")
}

// In a province, one member uploads each image. The others give its reason if that fails.
func TestOneHarbor_Province(t *testing.T) { inWorld(t, testOneHarborProvince) }

func testOneHarborProvince(t *testing.T) {
	g := besideOneHarbor(t, "hq/gd", spec{name: "hq-a", group: "hq"})
	hq := g.all["hq-a"]
	hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", image(1<<10, 2)))
	if n := g.uploads("app/"); n != 3 {
		t.Errorf("%d blobs were uploaded for two layers and a config", n)
	}

	g.SetProject("app", harbortest.Project{Quota: 1})
	began := time.Now()
	hq.push("app/web:2", image(1<<10, 1))
	for _, s := range g.members {
		hq.waitRefStatus("app/web:2", s.name, func(w view.Site) error { return checkContains(w.Cause, "quota") })
		hq.requireWhy("app/web:2", s.name, "quota")
	}
	rollout := hq.promote("app/web:2", "stable", `{name: all, groups: ["**"]}`)
	eventually(t, "the rollout gives that reason for each member", func() (err error) {
		for _, s := range hq.agent.overview.RolloutSites(t.Context(), false, hq.agent.Node.Catalog().Rollout(rollout.id)) {
			if s.GetGroup() == "hq/gd" {
				err = errors.Join(err, checkContains(s.GetRefs()[0].GetTrouble().GetCause(), "quota"))
			}
		}
		return err
	})
	if took := time.Since(began); took > 15*time.Second {
		t.Errorf("all members gave the reason only after %s, when they had tried it themselves", took)
	}
}

// An account that may not write the probe still delivers, and doctor says what is not known.
func TestOneHarbor_ProbeIsRefused(t *testing.T) { inWorld(t, testOneHarborProbeIsRefused) }

func testOneHarborProbeIsRefused(t *testing.T) {
	all := prepareSites(t, spec{name: "a", group: "hq", fake: true}, spec{name: "b", group: "hq", fake: true})
	a, b := all["a"], all["b"]
	b.faulty.AddFault(harbortest.Fault{Match: harbortest.On("POST", "fanout/marker"), Status: http.StatusForbidden, Code: "DENIED"})
	a.start()
	b.start()
	a.waitReady()
	digest := a.push("app/web:1", image(200, 1))
	a.notify("app/web", "1", digest)
	b.waitServes("app/web:1", digest)
	must(t, checkContains(fmt.Sprint(b.agent.doctor.Examine(t.Context())), "not known whether other members use this registry", "registry.shared"))
}

// The roster says that only the other members reach the Harbor, but they take no calls. That is so just after a leader has died.
func TestOneHarbor_ReadersAreGone(t *testing.T) { inWorld(t, testOneHarborReadersAreGone) }

func testOneHarborReadersAreGone(t *testing.T) {
	g := besideOneHarbor(t, "hq")
	a := g.members[0]
	a.waitSharing("a", "b", "c")
	a.becomeRoot()
	a.waitDeliveredEverywhere("app/web:1", a.push("app/web:1", image(200, 1)))
	isFromA := func(r *http.Request) bool { return strings.HasPrefix(r.RemoteAddr, a.host.IP.String()+":") }
	heal := g.AddFault(harbortest.Fault{Match: isFromA, Status: http.StatusBadGateway})
	for _, other := range g.members[1:] {
		other.restartWith("fabric: {", "fabric: {advertise: '"+other.host.Addr(1)+"', ")
		other.waitReady()
	}
	a.waitSiteState("a", "degraded")
	eventually(t, "only the others count as readers", func() error {
		readers := a.agent.Node.Roster().Sharing
		if len(readers) == 0 || slices.ContainsFunc(readers, func(p tree.Peer) bool { return p.Site == "a" }) {
			return fmt.Errorf("they are %v", readers)
		}
		return nil
	})
	heal()
	a.publishAndRequireCopies("app/web:1", 1)
}

// Retention has deleted a tag, which is pushed again. A member that has not seen that must not deny the copy.
func TestOneHarbor_DeletedTagIsPushedAgain(t *testing.T) {
	inWorld(t, testOneHarborDeletedTagIsPushedAgain)
}

func testOneHarborDeletedTagIsPushedAgain(t *testing.T) {
	const ref = "app/web:live"
	g := besideOneHarbor(t, "hq")
	a, img := g.members[0], image(200, 1)
	a.waitSharing("a", "b", "c")
	a.becomeRoot()
	a.push("app/web:1", img)
	a.promote("app/web:1", "live", everywhere).waitEnded("succeeded") // so the tag does not expire
	time.Sleep(time.Minute)
	a.deleteTag(ref)
	time.Sleep(6 * time.Minute) // a sweep
	isDeletedAtB := func() bool { return a.agent.Node.Catalog().Lapsed(refOf(ref), "b") }
	until(t, "b lists the deletion", isDeletedAtB)

	g.members[1].stop()
	a.push(ref, img)
	a.publishAndRequireCopies(ref, 1)
	if isDeletedAtB() {
		t.Error("the tag still counts as deleted at b")
	}
}
