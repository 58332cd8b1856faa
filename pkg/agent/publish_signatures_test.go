package agent

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// startSilentMasters starts two masters that send no notifications and are hardly ever swept, with a slow link to the
// province. Harbors have a referrers API, and other registries use the fallback tag.
func startSilentMasters(t *testing.T, harbor bool) *masters {
	m := startMasters(t, spec{fake: true, harbor: harbor, extra: "sweep: {interval: 24h}\n"})
	for _, s := range []*site{m.a, m.b} {
		s.faulty.SetProject("app", harbortest.Project{})
		s.faulty.SetProject("prod", harbortest.Project{})
	}
	m.a.becomeRoot()
	m.w.waitSiteState("gd-a", "synced")
	time.Sleep(time.Minute) // for the first sweeps
	for _, s := range []*site{m.a, m.b, m.w} {
		s.linkTo(m.gd).Shape(32<<10, time.Millisecond)
	}
	return m
}

// pushPlatformIndex pushes an index with one platform.
func (s *site) pushPlatformIndex(repo, tag string) (index, platform registry.Manifest) {
	part := image(1000, 1)
	s.pushByDigest(repo, part)
	index = registrytest.NewIndex(part.Manifest)
	s.push(repo+":"+tag, registrytest.Image{Manifest: index})
	return index, part.Manifest
}

// signWithTag pushes a signature under one of cosign's tags. It is large, so it reaches the province after the image.
func (s *site) signWithTag(repo string, subject registry.Manifest, kind int) registry.Manifest {
	signature := image(200<<10, 1)
	s.push(repo+":"+catalog.SignatureTags(subject.Digest)[kind], signature)
	return signature.Manifest
}

// requireHasNow checks without waiting that a site's registry has a manifest.
func (s *site) requireHasNow(repo string, m registry.Manifest) {
	s.t.Helper()
	if _, err := s.registry.Resolve(s.t.Context(), repo, m.Digest); err != nil {
		s.t.Fatalf("%s lacks the signature: %v", s.name, err)
	}
}

// publishAndWait returns the last response of a publish that must succeed.
func (s *site) publishAndWait(ref string, goal *adminv1.WaitGoal) *adminv1.PublishResponse {
	s.t.Helper()
	all, err := s.publish(&adminv1.PublishRequest{Ref: ref, Wait: true, Goal: goal})
	must(s.t, err)
	return all[len(all)-1]
}

// signingKinds are the ways to attach something to an index. Each returns the manifest that it has pushed last.
var signingKinds = []func(at *site, repo string, index, platform registry.Manifest) registry.Manifest{
	func(at *site, repo string, index, _ registry.Manifest) registry.Manifest {
		return at.sign(repo, index, "of the index")
	},
	func(at *site, repo string, _, platform registry.Manifest) registry.Manifest {
		return at.sign(repo, platform, "of a platform")
	},
	func(at *site, repo string, index, _ registry.Manifest) registry.Manifest {
		return at.signWithTag(repo, index, 0)
	},
	func(at *site, repo string, _, platform registry.Manifest) registry.Manifest {
		return at.signWithTag(repo, platform, 1)
	},
	func(at *site, repo string, index, _ registry.Manifest) registry.Manifest {
		return at.signWithTag(repo, at.signWithTag(repo, index, 2), 0)
	},
	func(at *site, repo string, index, _ registry.Manifest) registry.Manifest {
		return at.signWithTag(repo, at.sign(repo, index, "an SBOM"), 0)
	},
}

// Each kind of signature counts, whichever master has it, and whichever member answers.
func TestPublishWait_Signatures(t *testing.T) {
	for _, harbor := range []bool{true, false} {
		t.Run(fmt.Sprint("harbor=", harbor), func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				m := startSilentMasters(t, harbor)
				index, platform := m.a.pushPlatformIndex("app/web", "1")
				m.a.publishAndWait("app/web:1", nil)

				for i, sign := range signingKinds {
					signature := sign([]*site{m.b, m.a}[i%2], "app/web", index, platform)
					[]*site{m.a, m.w, m.b}[i%3].publishAndWait("app/web:1", nil)
					for _, s := range []*site{m.a, m.b, m.gd} {
						s.requireHasNow("app/web", signature)
					}
				}
			})
		})
	}
}

// A signature can reach the other master before the image. With staged delivery, the wait includes it, too.
func TestPublishWait_SignatureBeforeTheImage(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startSilentMasters(t, true)
		m.a.setStagedPolicy()
		for i, sign := range signingKinds {
			tag := fmt.Sprint(i)
			index, platform := m.a.pushPlatformIndex("prod/web", tag)
			signature := sign(m.b, "prod/web", index, platform)
			m.w.publishAndWait("prod/web:"+tag, &adminv1.WaitGoal{Staged: true})

			if _, err := m.gd.agent.Store.Manifest(signature.Digest); err != nil {
				t.Fatalf("kind %d: %v", i, err)
			}
			if hasTag := i >= 2; hasTag {
				m.gd.requireHasNow("prod/web", signature)
			}
			must(t, m.gd.checkGone("prod/web:"+tag))
		}
	})
}

func TestPublishWait_SignatureOfAPin(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startSilentMasters(t, true)
		img := image(1000, 1)
		pin := "app/web@" + m.a.pushByDigest("app/web", img)
		m.a.publishAndWait(pin, nil)
		signature := m.b.sign("app/web", img.Manifest, "later")
		m.a.publishAndWait(pin, nil)
		m.gd.requireHasNow("app/web", signature)
	})
}

// An unchanged image costs a few requests at each master, and no revision.
func TestPublishWait_UnchangedIsCheap(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startSilentMasters(t, true)
		m.push(m.a, "app/web:1")
		first := m.a.publishAndWait("app/web:1", nil)
		time.Sleep(time.Minute)

		m.b.faulty.Requests()
		again := m.a.publishAndWait("app/web:1", nil)
		if requests := m.b.faulty.Requests(); len(requests) > 10 || again.GetRevision() != first.GetRevision() {
			t.Errorf("revision %d after %d, with the requests %v", again.GetRevision(), first.GetRevision(), requests)
		}
	})
}

// A master that works, but can't list referrers, may have a signature.
func TestPublishWait_ReferrersCannotBeRead(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startSilentMasters(t, true)
		m.push(m.a, "app/web:1")
		m.a.publishAndWait("app/web:1", nil)
		m.b.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodGet, "/referrers/"), Status: http.StatusInternalServerError})

		_, err := m.a.publish(&adminv1.PublishRequest{Ref: "app/web:1", Wait: true, Goal: &adminv1.WaitGoal{SkipOffline: true}})
		requireCode(t, "publish", err, codes.FailedPrecondition)
		must(t, checkContains(err.Error(), "hq-b can't say whether it has signatures of app/web:1"))
		_, err = m.a.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"app/web:1"}, As: "live"})
		requireCode(t, "promote", err, codes.FailedPrecondition)
	})
}

// A master that restarts is waited for. One that stays away is named, and fails no job that skips offline sites.
func TestPublishWait_MasterWithTheSignatureFails(t *testing.T) {
	skip := &adminv1.WaitGoal{SkipOffline: true}
	for name, begin := range masterOutages {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				m := startSilentMasters(t, true)
				img := image(1000, 1)
				ref := "app/web:1@" + m.a.push("app/web:1", img)
				m.a.publishAndWait(ref, nil)

				signature := m.b.sign("app/web", img.Manifest, "before a restart")
				time.AfterFunc(15*time.Second, begin(m.b, m.a, m.w, m.gd))
				m.a.publishAndWait(ref, skip)
				m.gd.requireHasNow("app/web", signature)

				time.Sleep(time.Minute)
				signature = m.a.sign("app/web", img.Manifest, "before an outage")
				begin(m.b, m.a, m.w, m.gd)
				started, err := m.a.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{ref}, As: "live"})
				must(t, err)
				last := m.a.publishAndWait(ref, skip)
				m.gd.requireHasNow("app/web", signature)
				if canBeRead := name == "read-only" || name == "full disk"; !canBeRead {
					must(t, checkContains(last.GetMessage(), "hq-b can't say whether it has more signatures"))
					must(t, checkContains(fmt.Sprint(started.GetWarnings()), "hq-b can't say whether it has more signatures"))
				}
			})
		})
	}
}

// A promotion continues without a master that has just died as the leader, before the new one has called it unreachable.
func TestPromote_LeaderHasJustDied(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startSilentMasters(t, true)
		m.a.becomeRoot()
		ref := "app/web:1@" + m.a.push("app/web:1", image(1000, 1))
		m.a.publishAndWait(ref, nil)
		m.a.kill()

		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()
		started, err := m.b.admin.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{ref}, As: "live"})
		must(t, err)
		must(t, checkContains(fmt.Sprint(started.GetWarnings()), "hq-a can't say whether it has more signatures"))
	})
}

// No flag skips a master that may have the only signature of an image.
func TestPromote_OnlySignatureIsAway(t *testing.T) {
	t.Parallel()
	promote := func(at *site, ref string) error {
		_, err := at.admin.StartRollout(at.t.Context(), &adminv1.StartRolloutRequest{Refs: []string{ref}, As: "live", SkipOffline: true})
		return err
	}

	subtestInWorld(t, "one master", func(t *testing.T) {
		hq := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true})["hq-a"]
		hq.faulty.SetProject("app", harbortest.Project{})
		img := image(1000, 1)
		ref := "app/web:1@" + hq.push("app/web:1", img)
		hq.publishAndWait(ref, nil)
		time.Sleep(10 * time.Second)
		hq.sign("app/web", img.Manifest, "before a restart")
		hq.faulty.Stop()
		must(t, checkContains(fmt.Sprint(promote(hq, ref)), "hq-a can't say whether it has signatures"))
	})

	subtestInWorld(t, "two masters", func(t *testing.T) {
		m := startSilentMasters(t, true)
		earlier, img := image(1000, 1), image(1000, 2)
		m.a.push("app/web:1", earlier)
		m.a.sign("app/web", earlier.Manifest, "as usual")
		m.a.publishAndWait("app/web:1", nil)
		ref := "app/web:2@" + m.a.push("app/web:2", img)
		m.a.publishAndWait(ref, nil)
		m.a.publishAndWait("app/web:unsigned@"+m.a.push("app/web:unsigned", image(1000, 3)), nil)
		time.Sleep(10 * time.Second)
		m.b.sign("app/web", img.Manifest, "before an outage")
		m.b.faulty.Stop()

		time.Sleep(10 * time.Minute)
		_, err := m.a.publish(&adminv1.PublishRequest{Ref: ref, Wait: true, Goal: &adminv1.WaitGoal{SkipOffline: true}})
		must(t, checkContains(fmt.Sprint(err), "hq-b can't say", "sign the image again"))
		must(t, checkContains(fmt.Sprint(promote(m.a, ref)), "hq-b can't say", "sign the image again"))

		m.a.sign("app/web", img.Manifest, "again")
		must(t, promote(m.a, ref))
	})
}

// Without --skip-offline, a wait for all sites outlasts an outage, and then finds the signature.
func TestPublishWait_MasterReturnsLate(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startSilentMasters(t, true)
		img := image(1000, 1)
		ref := "app/web:1@" + m.a.push("app/web:1", img)
		m.a.publishAndWait(ref, nil)

		m.a.sign("app/web", img.Manifest, "at hq-a")
		signature := m.b.sign("app/web", img.Manifest, "at hq-b")
		m.b.faulty.Stop()
		time.AfterFunc(3*time.Minute, m.b.faulty.Start)
		m.a.publishAndWait(ref, nil)
		m.gd.requireHasNow("app/web", signature)
	})
}

func TestPromote_Signatures(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startSilentMasters(t, true)
		m.a.setStagedPolicy()
		for i, sign := range signingKinds {
			tag := fmt.Sprint(i)
			index, platform := m.a.pushPlatformIndex("app/web", tag)
			m.a.publishAndWait("app/web:"+tag, nil)
			signature := sign(m.b, "app/web", index, platform)

			const to = "prod/web"
			started, err := m.a.admin.StartRollout(t.Context(),
				&adminv1.StartRolloutRequest{Refs: []string{"app/web:" + tag + "@" + index.Digest}, To: to, As: "live"})
			must(t, err)
			startedRollout{m.a, started.GetRollout().GetId()}.waitEnded(catalog.RolloutSucceeded)
			m.gd.requireHasNow(to, signature)
		}
	})
}

// No rollout starts for an image that was promoted before, but it gets its new signatures. A real dry run changes nothing.
func TestPromote_SignedSince(t *testing.T) {
	file := &catalogv1.ReleaseFile{Name: "shop", Version: "1", Sha256: fmt.Sprintf("%064d", 1)}
	for name, release := range map[string]*catalogv1.ReleaseFile{"promotion": nil, "release file": file} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				m := startSilentMasters(t, true)
				index, platform := m.a.pushPlatformIndex("app/web", "1")
				req := &adminv1.StartRolloutRequest{Refs: []string{"app/web:1"}, To: "prod/web", As: "live", Release: release}
				started, err := m.a.admin.StartRollout(t.Context(), req)
				must(t, err)
				startedRollout{m.a, started.GetRollout().GetId()}.waitEnded(catalog.RolloutSucceeded)

				req.DryRun = true
				for i, sign := range signingKinds {
					time.Sleep(time.Minute)
					signature := sign(m.b, "app/web", index, platform)
					before := m.w.agent.Node.Catalog().Position().GetRevision()
					for _, req.PublishReferrers = range []bool{false, true} {
						again, err := m.a.admin.StartRollout(t.Context(), req)
						must(t, err)
						changed := m.w.agent.Node.Catalog().Position().GetRevision() > before
						if !again.GetExisting() || changed != req.GetPublishReferrers() {
							t.Fatalf("kind %d: existing is %v, and changed is %v", i, again.GetExisting(), changed)
						}
					}
					m.a.waitDeliveredEverywhere("prod/web:live", index.Digest)
					m.gd.requireHasNow("prod/web", signature)
				}
			})
		})
	}
}

// A slow registry does not stop the promotion of many images, if the caller waits long enough.
func TestPromote_SlowSearch(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true})["hq-a"]
		hq.faulty.SetProject("app", harbortest.Project{})
		ref := "app/web:1@" + hq.push("app/web:1", image(1000, 1))
		hq.publishAndWait(ref, nil)
		hq.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
			if strings.Contains(r.URL.Path, "/app/web/referrers/") {
				time.Sleep(25 * time.Second)
			}
			return false
		}})

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		_, err := hq.admin.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{ref}, As: "live"})
		must(t, err)
		time.Sleep(time.Minute)
	})
}
