package integration

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

// balancedUsers are a pipeline and the clients that pull what it has confirmed, all through a load balancer.
type balancedUsers struct {
	m      *masters
	lb     *balancer
	pusher *lbClient
	jobs   int

	// noticing is locked from the loss of a master until the load balancer has noticed it. Pulls pause meanwhile.
	noticing sync.Mutex

	mu        sync.Mutex
	confirmed map[string][]string // by ref: the confirmed digest, and those that were pushed after it
}

// runJob pushes and publishes a new tag and a moving one, and promotes the new one.
func (u *balancedUsers) runJob() {
	u.jobs++
	version := fmt.Sprintf("shop/web:%d", u.jobs)
	var digest string
	for _, ref := range []string{"shop/web:live", version} {
		img := image(u.m.t, 256<<10, 2)
		hash, err := img.Digest()
		if err != nil {
			u.m.t.Fatal(err)
		}
		digest = hash.String()
		u.allow(ref, digest)
		if err := remote.Write(u.reference(ref), img, remote.WithTransport(u.pusher.http)); err != nil {
			u.m.t.Fatalf("pushing %s: %v", ref, err)
		}
		u.confirm(ref, digest, "publish", ref)
	}
	u.allow("shop/web:stable", digest)
	u.confirm("shop/web:stable", digest, "promote", version, "--as", "stable", "--yes")
}

func (u *balancedUsers) reference(ref string) name.Reference {
	r, err := name.ParseReference(u.lb.addr+"/"+ref, name.Insecure)
	if err != nil {
		panic(err)
	}
	return r
}

// allow notes that pulls of a ref may get a newer digest than the confirmed one.
func (u *balancedUsers) allow(ref, digest string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.confirmed[ref] != nil {
		u.confirmed[ref] = append(u.confirmed[ref], digest)
	}
}

// confirm runs a command that waits, after which all pulls of a ref must get a digest.
func (u *balancedUsers) confirm(ref, digest string, command ...string) {
	servers := u.m.a.fabric + "," + u.m.b.fabric + "," + u.m.w.fabric
	u.m.w.mustCtl(append(command, "--server", servers, "--wait", "--skip-offline")...)
	u.mu.Lock()
	defer u.mu.Unlock()
	u.confirmed[ref], u.m.expected[ref] = []string{digest}, digest
}

// pullAll pulls each confirmed ref.
func (u *balancedUsers) pullAll(c *lbClient) (pulls int) {
	u.noticing.Lock()
	defer u.noticing.Unlock()
	u.mu.Lock()
	defer u.mu.Unlock()
	for ref, allowed := range u.confirmed {
		img, err := remote.Image(u.reference(ref), remote.WithTransport(c.http))
		if err == nil {
			err = validate.Image(img, validate.Fast)
		}
		if err != nil {
			u.m.t.Errorf("%s pulls %s: %v", c.addr, ref, err)
		} else if digest, _ := img.Digest(); !slices.Contains(allowed, digest.String()) {
			u.m.t.Errorf("%s got the older image %s under %s", c.addr, digest, ref)
		}
	}
	return len(u.confirmed)
}

// keepPulling uses a new client each time, since only those go to a master that has just returned.
func (u *balancedUsers) keepPulling(ctx context.Context) {
	pulls, pace := 0, time.Tick(200*time.Millisecond)
	for i := 2; ctx.Err() == nil && !u.m.t.Failed(); i++ {
		<-pace
		pulls += u.pullAll(u.lb.client(i))
	}
	u.m.t.Logf("%d pulls", pulls)
}

// outage takes a master away while jobs run, and returns when the load balancer uses it again.
func (u *balancedUsers) outage(server string, stop, start func()) {
	from := len(u.lb.lines(0))
	func() {
		u.noticing.Lock()
		defer u.noticing.Unlock()
		stop()
		u.lb.waitLogged(from, "Server masters/"+server+" is DOWN")
	}()
	for range 4 {
		u.runJob()
	}
	start()
	u.runJob()
	u.lb.waitLogged(from, "Server masters/"+server+" is UP")
	u.runJob()
}

// TestEachMasterIsAwayInTurn_Long: no job fails, and no pull gets a 404 or an older image for what a job has confirmed.
func TestEachMasterIsAwayInTurn_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	m, _ := startMasters(t, true)
	m.makeRoot(m.a)
	lb := startBalancer(t, m)
	u := &balancedUsers{m: m, lb: lb, pusher: lb.client(1), confirmed: map[string][]string{}}
	ctx, cancel := context.WithCancel(t.Context())
	var pulling sync.WaitGroup
	defer pulling.Wait()
	defer cancel()
	pulling.Go(func() { u.keepPulling(ctx) })

	u.runJob()
	u.outage("a", func() { m.a.kill(); m.a.own.kill() }, func() { m.a.own.start(); m.a.start() })
	u.outage("b", func() { m.b.kill(); m.b.own.kill() }, func() { m.b.own.start(); m.b.start() })
	u.outage("a", m.a.own.kill, m.a.own.start)
	m.waitServeAll(m.a, m.b, m.gd)
	m.requireNoConflicts()
}
