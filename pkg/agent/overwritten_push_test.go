package agent

import (
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
)

// overwrittenRef is the tag that startGatedMasters delivers.
const overwrittenRef = "app/web:1"

// overwrite pushes an image at hq-a, and another one at hq-b just before the agent there puts the first. The registry of hq-b
// sends no notifications, so the test decides when the returned event arrives.
func overwrite(t *testing.T) (m *masters, delivered registrytest.Image, push registry.Event) {
	m, g := startGatedMasters(t)
	m.b.killRegistry()
	m.b.startRegistry(false)
	putting, pushed := make(chan struct{}), make(chan struct{})
	once := sync.OnceFunc(func() { close(putting) })
	g.refuseRequests(func(r *http.Request) bool {
		if putsTag(r) {
			once()
			<-pushed
		}
		return false
	})
	delivered = image(1<<10, 1)
	m.pushed[overwrittenRef] = m.a.push(overwrittenRef, delivered)
	<-putting
	time.Sleep(3 * time.Second) // so that the times of the pushes decide
	digest := m.b.push(overwrittenRef, image(1<<10, 1))
	push = registry.Event{Action: registry.ActionPush, Repository: "app/web", Tag: "1", Digest: digest, Time: time.Now(), Actor: "ci"}
	close(pushed)
	m.waitServeAll(m.b)
	return m, delivered, push
}

// A delivery overwrites a push, and the tag gets another revision before the notification arrives. The push has the same
// outcome as one that the agent has seen.
func TestOverwrittenPush_LaterRevision(t *testing.T) {
	t.Parallel()
	subtestInWorld(t, "a signature does not replace it", func(t *testing.T) {
		m, delivered, push := overwrite(t)
		m.b.waitReferrers("app/web", delivered.Manifest, m.a.sign("app/web", delivered.Manifest, "signed"))
		m.waitSettled()
		m.b.agent.handleEvent(t.Context(), push)
		m.pushed[overwrittenRef] = push.Digest
		m.waitSettled()
		m.a.requireNoConflicts()
	})
	subtestInWorld(t, "a push at about the same time is a conflict", func(t *testing.T) {
		m, _, push := overwrite(t)
		m.push(m.a, overwrittenRef)
		m.waitSettled()
		m.b.agent.handleEvent(t.Context(), push)
		eventually(t, "the conflict is listed", func() error { return m.a.checkConflictLoser(push.Digest) })
		m.a.requireProblem(cause.Conflict, view.SeverityDecision, "two pushes")
		m.waitSettled()
	})
	subtestInWorld(t, "a later push wins", func(t *testing.T) {
		m, _, push := overwrite(t)
		time.Sleep(3 * time.Second)
		m.push(m.a, overwrittenRef)
		m.waitSettled()
		m.b.agent.handleEvent(t.Context(), push)
		time.Sleep(10 * time.Second)
		m.waitSettled()
		m.a.requireNoConflicts()
	})
}

// The registry does not say who has pushed, so the notification of the agent's own put looks like that of a client.
func TestOverwrittenPush_UnnamedSender(t *testing.T) {
	t.Parallel()
	// notifyInTurn lets the notifications arrive before the agent looks at the tag.
	notifyInTurn := func(m *masters, push registry.Event, digests ...string) {
		for _, push.Digest = range digests {
			m.b.agent.handleEvent(m.b.t.Context(), push)
		}
	}
	subtestInWorld(t, "the put does not hide the push", func(t *testing.T) {
		m, delivered, push := overwrite(t)
		notifyInTurn(m, push, push.Digest, delivered.Manifest.Digest)
		m.pushed[overwrittenRef] = push.Digest
		m.waitSettled()
	})
	subtestInWorld(t, "a client pushes the delivered image again", func(t *testing.T) {
		m, delivered, push := overwrite(t)
		notifyInTurn(m, push, push.Digest, delivered.Manifest.Digest, delivered.Manifest.Digest)
		time.Sleep(time.Minute)
		m.waitSettled()
	})
}
