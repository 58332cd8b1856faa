package agent

import (
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// Pipelines name images with the host of the load balancer, which no agent knows.
func TestPublish_RefWithHost(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const host = "harbor.example.com/"
		m := startSilentMasters(t, true)
		requirePublishes := func(name, want string) {
			t.Helper()
			if got := m.w.publishAndWait(name, nil).GetRef(); got != want {
				t.Errorf("%s was published as %s, want %s", name, got, want)
			}
		}

		digest := m.b.push("app/web:1", image(1000, 1))
		requirePublishes(host+"app/web:1", "app/web:1")
		requirePublishes(host+"app/web:1@"+digest, "app/web:1")
		requirePublishes(host+"app/web@"+digest, pinTag("app/web", digest))

		// The first part of this name is a project, although the rest is a repository, too.
		m.b.faulty.SetProject("docker.io", harbortest.Project{})
		m.push(m.b, "docker.io/app/web:1")
		requirePublishes("docker.io/app/web:1", "docker.io/app/web:1")

		digest = m.a.push("app/api:1", image(1000, 1))
		started, err := m.b.admin.StartRollout(t.Context(),
			&adminv1.StartRolloutRequest{Refs: []string{host + "app/api:1"}, To: host + "prod/api"})
		must(t, err)
		startedRollout{m.b, started.GetRollout().GetId()}.waitEnded(catalog.RolloutSucceeded)
		m.gd.waitServes("prod/api:1", digest)

		_, err = m.a.admin.Unpublish(t.Context(), &adminv1.UnpublishRequest{Ref: host + "app/api:1"})
		must(t, err)
		m.gd.waitGone("app/api:1")
	})
}
