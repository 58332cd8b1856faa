package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// BenchmarkHarbor measures two agents beside two real Harbors, which are configured as for TestHarbor:
//
//	go test ./integration -run '^$' -bench '^BenchmarkHarbor$' -benchtime 1x -v
//
// It measures the same for Harbor's own replication: the time from the end of a push at A until B shows the
// tag, for a small image and for three layers of 100 MiB; and the bytes that cross the link for a layer of
// 100 MiB if the receiver is down for 5 s in the middle of it.
func BenchmarkHarbor(b *testing.B) {
	secret := filepath.Join(b.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("hush\n"), 0o600); err != nil {
		b.Fatal(err)
	}
	p := harborPair(b, fmt.Sprintf("sweep: {interval: 1h}\nwebhook: {secretFile: %q}\n", secret))
	p.a.addWebhook(p.project, "http://"+p.hq.http+"/hooks/harbor", "hush", "Default", "PUSH_ARTIFACT")
	silent := uniqueName("silent")
	p.a.createProject(silent, -1)
	p.a.removeAtEnd(silent)
	p.b.removeAtEnd(silent)

	for i := range 5 {
		ref := p.repo(fmt.Sprintf("small:%d", i))
		digest := p.a.push(ref, image(b, 1<<12, 1))
		begin := time.Now()
		p.b.waitServes(ref, digest)
		b.Logf("small image, webhook: %s from the end of the push", time.Since(begin).Round(10*time.Millisecond))
	}
	for i := range 5 {
		// Without Harbor's webhook: only fanout, and the responses of the two Harbors.
		ref := fmt.Sprintf("%s/small:%d", silent, i)
		digest := p.a.push(ref, image(b, 1<<12, 1))
		begin := time.Now()
		if out, code := p.hq.ctl("publish", ref); code != 0 {
			b.Fatalf("publish: exit code %d: %s", code, out)
		}
		p.b.waitServes(ref, digest)
		b.Logf("small image, fanoutctl publish: %s", time.Since(begin).Round(10*time.Millisecond))
	}

	own := uniqueName("own")
	p.a.createProject(own, -1)
	p.a.removeAtEnd(own)
	p.b.removeAtEnd(own)
	p.a.replicate(own, p.b)
	for i := range 5 {
		ref := fmt.Sprintf("%s/small:%d", own, i)
		digest := p.a.push(ref, image(b, 1<<12, 1))
		begin := time.Now()
		p.showsWithin(b, time.Minute, ref, digest)
		b.Logf("small image, Harbor's own replication: %s", time.Since(begin).Round(10*time.Millisecond))
	}

	const layerSize = 100 << 20
	large := image(b, layerSize, 3)
	before, up := p.hq.link.down.Load(), p.up.up.Load()
	begin := time.Now()
	ref := p.repo("large:1")
	digest := p.a.push(ref, large)
	pushed := time.Now()
	p.showsWithin(b, 5*time.Minute, ref, digest)
	b.Logf("3 x 100 MiB: push %s, then %s until B shows it; %d bytes over the link, %d to B's registry, for %d of layers", pushed.Sub(begin).Round(10*time.Millisecond),
		time.Since(pushed).Round(10*time.Millisecond), p.hq.link.down.Load()-before, p.up.up.Load()-up, 3*layerSize)

	// New layers, so that B has none of them.
	ref = own + "/large:1"
	theirs := p.a.push(ref, image(b, layerSize, 3))
	pushed = time.Now()
	p.showsWithin(b, 5*time.Minute, ref, theirs)
	b.Logf("3 x 100 MiB, Harbor's own replication: %s until B shows it", time.Since(pushed).Round(10*time.Millisecond))

	before, up = p.hq.link.down.Load(), p.up.up.Load()
	again := p.repo("copy:1")
	p.a.push(again, large)
	begin = time.Now()
	p.showsWithin(b, time.Minute, again, digest)
	b.Logf("the same in another repository: %s; %d bytes over the link, %d to B's registry", time.Since(begin).Round(10*time.Millisecond),
		p.hq.link.down.Load()-before, p.up.up.Load()-up)

	p.hq.link.throttle(20 * mib)
	before = p.hq.link.down.Load()
	digest = p.a.push(p.repo("cut:1"), image(b, layerSize, 1))
	p.hq.link.waitCarried(b, before, 55<<20)
	p.gd.kill()
	// The outage of 5 s is part of the measurement.
	<-time.After(5 * time.Second)
	p.gd.start()
	p.showsWithin(b, 5*time.Minute, p.repo("cut:1"), digest)
	b.Logf("receiver dead for 5 s at 55 MiB of 100 MiB: %d bytes over the link for %d", p.hq.link.down.Load()-before, layerSize)
	p.hq.link.unthrottle()

	p.gd.waitReady()
	before, up = p.hq.link.down.Load(), p.up.up.Load()
	p.up.limit.Store(up + 55<<20)
	digest = p.a.push(p.repo("cut:2"), image(b, layerSize, 1))
	p.showsWithin(b, 5*time.Minute, p.repo("cut:2"), digest)
	b.Logf("upload into B cut at 55 MiB of 100 MiB: %d bytes over the link, %d to B's registry", p.hq.link.down.Load()-before, p.up.up.Load()-up)
}

// asRobot pushes and polls as a robot that keeps its tokens. Otherwise Harbor would spend most of its time on logins.
func (h *realHarbor) asRobot() registryAccess {
	auth := remote.WithAuth(&authn.Basic{Username: h.robotUser, Password: h.robotPw})
	puller, err := remote.NewPuller(auth)
	if err != nil {
		h.t.Fatal(err)
	}
	return registryAccess{h.addr, []remote.Option{auth, remote.Reuse(puller)}}
}

func (p *pair) testbed(b *testing.B) testbed {
	return testbed{
		b: b, agents: []*site{p.hq, p.gd}, links: []*atomic.Int64{&p.hq.link.down},
		source: p.a.asRobot(), targets: []registryAccess{p.b.asRobot()},
	}
}
