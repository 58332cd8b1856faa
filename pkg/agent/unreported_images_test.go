package agent

import (
	"os"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// startLastingCity starts headquarters, a province, and a city whose registry outlasts its agent's data.
func startLastingCity(t *testing.T) (hq, city *site) {
	sites := start(t, spec{name: "hq", group: "hq"},
		spec{name: "gd", group: "hq/gd"},
		spec{name: "sz", group: "hq/gd/sz", own: true})
	return sites["hq"], sites["sz"]
}

// forgetDeliveries restarts an agent without its memory of the tags that it has put.
func (s *site) forgetDeliveries() {
	s.kill()
	must(s.t, os.RemoveAll(s.dataPath("")))
	s.start()
	s.waitReady()
	time.Sleep(time.Minute)
}

// A city stops following a tag, and then loses its data. So its reports do not list the tag.
func TestUnreported_RollbackAfterLostData(t *testing.T) {
	for name, subscription := range map[string]string{
		"repositories": "{exclude: ['prod/**']}",
		"tags":         "{tags: {exclude: [live]}}",
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hq, city := startLastingCity(t)
				release, bad := releaseTwice(hq)
				city.kill()
				hq.applyGroups(true, "{groups: [hq/gd/sz], subscribe: "+subscription+"}")
				city.forgetDeliveries()
				hq.waitRefStatus("prod/web:live", "sz", leftoverIs(""))
				city.waitServes("prod/web:live", bad)

				release.steer("rollback")
				release.waitGroupPhase("hq/gd/sz", "failed", "sz still serves the release as prod/web:live", "delete the tag")
				release.waitEnded("rolled-back")

				city.deleteTag("prod/web:live")
				release.waitGroupPhase("hq/gd/sz", "rolled-back")
			})
		})
	}
}

// A city has removed the tags of a dropped repository. Its rollback ends only when its registry has confirmed that.
func TestUnreported_RollbackNeedsAnAnswer(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startLastingCity(t)
		release, bad := releaseTwice(hq)
		hq.applyGroups(false, "{groups: [hq/gd/sz], subscribe: {exclude: ['prod/**']}}")
		hq.waitRefStatus("prod/web:live", "sz", leftoverIs(bad))
		must(t, removeLeftovers(hq, "hq/gd/sz", "prod/**"))
		hq.waitRefStatus("prod/web:live", "sz", leftoverIs(""))

		city.killRegistry()
		release.steer("rollback")
		release.waitGroupPhase("hq/gd/sz", "offline", "sz can store nothing")
		city.startRegistry(true)
		release.waitGroupPhase("hq/gd/sz", "rolled-back")
	})
}

func TestUnreported_PurgeAfterLostData(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startLastingCity(t)
		leaked := hq.push("tools/agent:1", image(100, 1))
		city.waitServes("tools/agent:1", leaked)
		hq.applyGroups(false, "{groups: [hq/gd/sz], subscribe: {exclude: ['tools/**']}}")
		hq.waitRefStatus("tools/agent:1", "sz", leftoverIs(leaked))
		city.forgetDeliveries()
		hq.waitRefStatus("tools/agent:1", "sz", leftoverIs(""))

		hq.purge("tools/agent:1")
		hq.waitRefStatus("tools/agent:1", "sz", purgeIs(view.PurgeRefused, "registry still has"))
		hq.requireWhy("tools/agent:1", "sz", "is purged, but still at sz", "get the repository again")

		hq.applyGroups(false)
		city.waitManifestsGone("tools/agent", leaked)
	})
}

// A city has an image without a tag in a repository that it has dropped.
func TestUnreported_PurgeOfUntaggedImage(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startLastingCity(t)
		leaked := hq.push("tools/agent:1", image(100, 1))
		city.waitServes("tools/agent:1", leaked)
		hq.applyGroups(false, "{groups: [hq/gd/sz], subscribe: {exclude: ['tools/**']}}")
		hq.waitRefStatus("tools/agent:1", "sz", leftoverIs(leaked))
		must(t, removeLeftovers(hq, "hq/gd/sz", "tools/**"))
		hq.waitRefStatus("tools/agent:1", "sz", leftoverIs(""))

		// The city has never had this image, and its registry says so.
		hq.push("tools/agent:2", image(100, 1))
		hq.waitRefStatus("tools/agent:2", "gd", inState("delivered"))
		hq.purge("tools/agent:2")
		hq.waitRefStatus("tools/agent:2", "sz", leftoverIs(""))
		hq.requireWhy("tools/agent:2", "sz", "subscribe")

		hq.purge("tools/agent:1")
		hq.waitRefStatus("tools/agent:1", "sz", purgeIs(view.PurgeRefused, "registry still has"))

		// Silence is no answer, whether the registry or the agent is down. Headquarters remembers whom it must ask.
		city.killRegistry()
		hq.waitRefStatus("tools/agent:2", "sz", purgeIs(view.PurgeWaits, "has not answered"))
		city.kill()
		hq.kill()
		hq.start()
		hq.waitRefStatus("tools/agent:2", "sz", purgeIs(view.PurgeWaits, "has not answered"))
	})
}

// A group that once had the grant for everything is not asked about a repository that was created after it lost that.
func TestUnreported_NeverGranted(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startLastingCity(t)
		leaked := hq.push("tools/agent:1", image(100, 1))
		hq.waitDeliveredEverywhere("tools/agent:1", leaked)
		grant := &catalogv1.Grant{Groups: []string{"hq/gd/sz"}, Repositories: []string{"app/**"}}
		_, err := hq.admin.SetAccess(t.Context(), &adminv1.SetAccessRequest{Access: &catalogv1.Access{Grants: []*catalogv1.Grant{grant}}})
		must(t, err)
		hq.waitRefStatus("tools/agent:1", "sz", leftoverIs(leaked))

		hq.push("secret/keys:1", image(100, 1))
		hq.waitRefStatus("secret/keys:1", "gd", inState("delivered"))
		city.killRegistry() // A question would now stay unanswered.
		hq.purge("secret/keys:1")
		hq.waitRefStatus("secret/keys:1", "sz", leftoverIs(""))

		group, _ := hq.agent.Node.Catalog().Group("hq/gd/sz")
		if dropped := group.GetDropped(); !catalog.MatchScope(dropped, "tools/agent") || catalog.MatchScope(dropped, "secret/keys") {
			t.Errorf("the city has dropped %v", dropped)
		}
	})
}

func TestUnreported_InvalidQuestions(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq", group: "hq"})["hq"]
		valid := "app/web@" + image(100, 1).Manifest.Digest
		for _, req := range []*adminv1.ReceiptsRequest{
			{Nonce: []byte("n"), Images: []string{"app/web:1"}},
			{Nonce: []byte("n"), Images: []string{"app/web@sha256:12"}},
			{Nonce: []byte("n"), Images: []string{"../" + valid}},
		} {
			if _, err := hq.admin.Receipts(t.Context(), req); status.Code(err) != codes.InvalidArgument {
				t.Errorf("%v: %v", req, err)
			}
		}
	})
}

// A rollback or a purge deletes a tag that a city leaves out, and has forgotten. The city is done only when the tag is gone.
func TestUnreported_DeletionAfterLostData(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startLastingCity(t)
		hq.setStagedPolicy()
		leaked := hq.push("tools/agent:1", image(100, 1))
		bad := hq.push("prod/web:v1", image(100, 1))
		release := hq.promote("prod/web:v1@"+bad, "live", `{name: all, groups: ["**"]}`)
		release.waitPhase("succeeded", 1)
		city.waitServes("tools/agent:1", leaked)
		city.kill()
		hq.applyGroups(true, "{groups: [hq/gd/sz], subscribe: {tags: {exclude: [live, '1']}}}")
		city.forgetDeliveries()
		city.waitServes("tools/agent:1", leaked)
		city.waitServes("prod/web:live", bad)

		release.steer("rollback")
		release.waitGroupPhase("hq/gd/sz", "rolled-back")
		must(t, city.checkGone("prod/web:live"))

		hq.purge("tools/agent:1")
		city.waitManifestsGone("tools/agent", leaked)
	})
}
