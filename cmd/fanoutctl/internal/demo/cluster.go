package demo

import (
	"context"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

// crashingVersion is the version of the sample image that the simulated cluster reports as failing.
const crashingVersion = 3

// simulateCluster simulates the cluster of a site until stop is called. It starts no container. It treats the
// image that has the tag "stable" in the site's registry as the running image, and reports it every second
// with the real command "fanoutctl report".
func (s *stage) simulateCluster(site Site) (stop func()) {
	// The reports must go to the site's own agent, so they use a copy of the stage with another target.
	siteStage := *s
	siteStage.targetFlag = "--server " + site.Fabric
	send := func(flags ...string) {
		siteStage.runQuietly(append([]string{"report", "--cluster", "shops"}, flags...)...)
	}

	report := func() {
		digest := s.digestAt(site, "stable")
		if digest == s.digestAt(site, tag(crashingVersion)) {
			send("--failing", repository+"@"+digest, "--reason", "it exits with code 1")
		} else {
			send("--healthy", repository+"@"+digest)
		}
	}
	report()

	ctx, cancel := context.WithCancel(s.ctx)
	var loop sync.WaitGroup
	loop.Go(func() {
		for wait.Sleep(ctx, time.Second) {
			report()
		}
	})

	return func() {
		cancel()
		loop.Wait()
		send("--retire")
	}
}
