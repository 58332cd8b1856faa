package agent

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// These tests are about what happens after a verifier has refused an image.

// An admin removes the refused image from the registry. Nobody has deleted the published one.
func TestVerifier_DeletionOfARefusedPush(t *testing.T) {
	for _, deletes := range []string{"propagate", "ignore"} {
		subtestInWorld(t, deletes, func(t *testing.T) {
			_, sites := startVerifying(t, spec{name: "hq", extra: "publish: {deletes: " + deletes + "}\n"})
			hq, gd := sites["hq"], sites["gd"]
			hq.requireVerifiers("app/** cascade ours")
			gd.waitServes("app/web:0", hq.pushSigned("ours", "app/web:0"))
			good := hq.pushSigned("ours", "app/web:1")
			gd.waitServes("app/web:1", good)
			refused := hq.push("app/web:1", image(100, 1))
			time.Sleep(time.Minute)

			must(t, hq.registry.DeleteManifest(t.Context(), "app/web", refused))
			time.Sleep(10 * time.Minute)
			hq.waitServes("app/web:1", good)
			gd.waitServes("app/web:1", good)
		})
	}
}

func TestVerifier_DeletionAfterThePreviousImageIsBack(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		_, sites := startVerifying(t, spec{name: "hq", extra: "publish: {deletes: propagate}\n"})
		hq, gd := sites["hq"], sites["gd"]
		gd.waitServes("app/web:0", hq.push("app/web:0", image(100, 1)))
		previous := image(100, 1)
		gd.waitServes("app/web:1", hq.push("app/web:1", previous))
		hq.requireVerifiers("app/** cascade ours")

		hq.push("app/web:1", image(100, 1))
		time.Sleep(time.Minute)
		hq.push("app/web:1", previous)
		time.Sleep(time.Minute)

		hq.deleteTag("app/web:1")
		time.Sleep(10 * time.Minute)
		must(t, gd.checkGone("app/web:1"))
	})
}

// A person pushes the published image over a refused one, at a member that had delivered it. The notification of that
// is lost. No delivery has overwritten the refused push, so there is no conflict.
func TestVerifier_RefusedPushIsTakenBackSilently(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		_, sites := startVerifying(t, spec{name: "hq-a"}, spec{name: "hq-b", fake: true, harbor: true, webhooks: true})
		first, second := sites["hq-a"], sites["hq-b"]
		published := first.push("app/web:1", image(100, 1))
		second.waitServes("app/web:1", published)
		first.requireVerifiers("app/** cascade ours")

		time.Sleep(2 * time.Minute)
		second.push("app/web:1", image(100, 1))
		time.Sleep(time.Minute)
		second.faulty.SetTag("app/web", "1", published)

		time.Sleep(20 * time.Minute)
		for conflict := range second.agent.Node.Catalog().AllConflicts() {
			t.Errorf("a conflict is listed: %v", conflict)
		}
		second.waitSiteState("hq-b", "synced")
	})
}

func TestVerifier_NewReferrerBesideARefusedPush(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		_, sites := startVerifying(t, spec{name: "hq"})
		hq, gd := sites["hq"], sites["gd"]
		hq.requireVerifiers("app/** cascade ours")
		img := image(100, 1)
		good := hq.push("app/web:1", img)
		first := hq.signWith("ours", "app/web", img)
		gd.waitServes("app/web:1", good)
		refused := hq.push("app/web:1", image(100, 1))
		time.Sleep(time.Minute)

		second := hq.signWith("theirs", "app/web", img)
		time.Sleep(10 * time.Minute)
		gd.waitReferrers("app/web", img.Manifest, first, second)
		gd.requireLacks("app/web", refused)
	})
}

func TestVerifier_PurgeReleasesNoSignatureTag(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		_, sites := startVerifying(t, spec{name: "hq"})
		hq, gd := sites["hq"], sites["gd"]
		hq.requireVerifiers("app/** cascade ours")
		refused := hq.push("app/web:1", image(100, 1))
		_, signature := hq.signUnderTag("theirs", "app/web", refused)
		gd.requireLacks("app/web", signature)

		_, err := hq.admin.Purge(t.Context(), &adminv1.PurgeRequest{Ref: "app/web@" + refused})
		must(t, err)
		gd.requireLacks("app/web", signature)
	})
}

// The wait for a signature must not end with the success of another image.
func TestVerifier_WaitFailsIfTheRefusedPushIsReplaced(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		_, sites := startVerifying(t, spec{name: "hq"})
		hq, gd := sites["hq"], sites["gd"]
		previous := image(100, 1)
		gd.waitServes("app/web:1", hq.push("app/web:1", previous))
		hq.requireVerifiers("app/** cascade ours")

		refused := hq.push("app/web:1", image(100, 1))
		time.AfterFunc(time.Minute, func() { hq.push("app/web:1", previous) })
		_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:1", Wait: true})
		requireError(t, "the wait", err, "app/web:1 is not "+refused[:len("sha256:")+12])
	})
}

// The wait for the verdict is over, so a later push counts as it does without a verifier.
func TestVerifier_WaitFollowsALaterAdmittedPush(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		v, sites := startVerifying(t, spec{name: "hq"})
		hq, gd := sites["hq"], sites["gd"]
		hq.requireVerifiers("app/** cascade ours")
		gd.waitServes("app/web:0", hq.pushSigned("ours", "app/web:0"))
		v.change(func() { v.duration = time.Second })

		link := hq.linkTo(gd)
		link.Cut()
		hq.pushSigned("ours", "app/web:latest")
		time.AfterFunc(10*time.Second, func() { hq.pushSigned("ours", "app/web:latest") })
		time.AfterFunc(20*time.Second, link.Heal)
		_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:latest", Wait: true})
		must(t, err)
	})
}

// A client repeats its call for as long as a verifier runs, so the calls must end with a verdict.
func TestVerifier_SlowRefusalEndsAPromotion(t *testing.T) {
	for want, duration := range map[string]time.Duration{"refuses": 45 * time.Second, "did not finish": time.Hour} {
		subtestInWorld(t, want, func(t *testing.T) {
			v, sites := startVerifying(t, spec{name: "hq-a"}, spec{name: "hq-b"}, spec{name: "hq-c"})
			hq := sites["hq-a"]
			hq.requireVerifiers("prod/** staged ours")
			digest := hq.push("dev/web:1", image(100, 1))
			for _, s := range sites {
				s.waitServes("dev/web:1", digest)
			}
			v.change(func() { v.duration = duration })

			var err error
			for began := time.Now(); time.Since(began) < 10*time.Minute; {
				_, err = hq.admin.StartRollout(t.Context(), promoteRequest("dev/web:1", "prod/web", "live"))
				if !strings.Contains(fmt.Sprint(err), "is still checking") {
					break
				}
			}
			requireError(t, "the promotion", err, want)
			if runs := v.runsOf(digest); runs != 3 {
				t.Errorf("%d runs at three registries", runs)
			}
		})
	}
}

// The image was staged before the rule and never promoted, so its release is no rollback.
func TestVerifier_FormerStagedImageNeedsAVerdict(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		_, sites := startVerifying(t, spec{name: "hq"})
		hq := sites["hq"]
		hq.requireVerifiers("prod/** staged")
		unsigned := hq.push("prod/web:live", image(100, 1))
		hq.waitRecordCount(1)

		hq.requireVerifiers("prod/** cascade ours")
		_, err := hq.publish(&adminv1.PublishRequest{Ref: "prod/web@" + unsigned})
		requireError(t, "the pin", err, "the verifier ours refuses")

		// Another push moves the image into the history of the record.
		hq.requireVerifiers("prod/** staged ours")
		hq.pushSigned("ours", "prod/web:live")
		time.Sleep(time.Minute)
		_, err = hq.admin.StartRollout(t.Context(), promoteRequest("prod/web:live@"+unsigned, "", ""))
		requireError(t, "the promotion", err, "the verifier ours refuses")
	})
}

func TestVerifier_PromotionOfAnImageFromBeforeTheRule(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		v, sites := startVerifying(t, spec{name: "hq"})
		hq, gd := sites["hq"], sites["gd"]
		hq.requireVerifiers("prod/** staged")
		earlier := hq.push("prod/web:1", image(100, 1))
		hq.promote("prod/web:1", "live", bothGroups).waitEnded(catalog.RolloutSucceeded)
		for _, ref := range []string{"prod/web:2", "prod/web:3", "prod/web:4", "prod/web:5", "prod/web:6"} {
			hq.push(ref, image(100, 1))
			hq.promote(ref, "live", bothGroups).waitEnded(catalog.RolloutSucceeded)
		}

		hq.requireVerifiers("prod/** staged ours")
		v.change(func() { v.isMissing = true })
		hq.promote("prod/web:1", "live", bothGroups).waitEnded(catalog.RolloutSucceeded)
		gd.waitServes("prod/web:live", earlier)
	})
}

// The notification of a signature arrives late, when somebody has already deleted its tag. That signature would have
// waited for its image, so it is not overdue.
func TestVerifier_LateNotificationOfAWaitingSignature(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		_, sites := startVerifying(t, spec{name: "hq"})
		hq := sites["hq"]
		hq.requireVerifiers("app/** cascade ours")

		refused := image(100, 1).Manifest.Digest
		signature := catalog.Ref{Repository: "app/web", Tag: catalog.SignatureTags(refused)[0]}
		sendNotification(t, hq.agent, registry.ActionPush, signature.Repository, signature.Tag, image(100, 1).Manifest.Digest)

		time.Sleep(5 * time.Minute)
		if report := hq.agent.refs.Unpublished(signature); report != nil {
			t.Errorf("the signature is reported as %v", report)
		}
	})
}
