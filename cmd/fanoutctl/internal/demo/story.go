package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/view"
)

// This file is the script of the story, the demo's guided tour in six chapters. It pushes versions of one
// sample image, and numbers them from 0. For example, push(2) pushes version 2, tag(2) is "1.2", and ref(2) is
// "demo/hello:1.2".
//
// The script uses these methods of stage: say prints a paragraph, showCommand runs a command of fanoutctl and
// prints it with its output, and runQuietly runs one unseen. There are no error checks, because the first error
// cancels s.ctx, and the methods then do nothing.

// linkRate is the bandwidth limit of each link during the story.
const linkRate = "4 Mbit/s"

// settings are the documents that the story applies at headquarters: a budget for all links, and two plans.
const settings = `apiVersion: fanout/v1
kind: Budget
metadata: {name: slow}
spec: {groups: ['hq/*', 'hq/*/*'], link: [{rate: ` + linkRate + `}]}
---
apiVersion: fanout/v1
kind: Plan
metadata: {name: waves}
spec:
  defaults: {maxConcurrent: 100%, onOffline: wait, onFailure: rollback}
  waves:
  - {name: canary, groups: [hq/guangdong/shenzhen], await: healthy, soak: 3s}
  - {name: guangdong, groups: [hq/guangdong, hq/guangdong/foshan], soak: 3s}
  - {name: rest, groups: ['**']}
---
apiVersion: fanout/v1
kind: Plan
metadata: {name: approved}
spec:
  defaults: {maxConcurrent: 100%}
  waves:
  - {name: canary, groups: [hq/guangdong/shenzhen]}
  - {name: rest, groups: ['**'], gates: {before: [{approval: {}}]}}
`

// runStory runs the part of the demo that the user sees. It waits for the agents, plays the chapters of the
// story if Options.Story is set, and prints commands that the user can try. It then blocks until ctx ends. It
// returns earlier only after an error.
func (s *stage) runStory(ctx context.Context) error {
	timeoutCtx, cancel := s.WithTimeout(ctx)
	defer cancel()
	s.ctx, s.fail = context.WithCancelCause(timeoutCtx)

	s.print(fmt.Sprintf("Starting %d sites with data in %s …\n", len(s.Sites), s.Dir))
	s.failOnError(s.waitReady(s.ctx))

	// If headquarters already has the sample image, the directory is from an earlier run.
	isFirstRun := s.digestAt(s.Sites[headquartersIndex], tag(0)) == ""
	switch {
	case isFirstRun && s.Story:
		s.showChapters()
	case isFirstRun:
		s.push(0)
	case s.Story:
		s.say("This directory has the data of an earlier run, so the story is skipped.")
	}

	// The invitation says that every registry has version 0, so wait for that in all cases.
	s.runQuietly("publish", ref(0), "--wait")
	s.printInvitation()
	if err := context.Cause(s.ctx); err != nil {
		return err
	}

	<-ctx.Done()
	return ctx.Err()
}

// showChapters plays the whole tour, and then lifts the limit that it has put on the links.
func (s *stage) showChapters() {
	s.showIntroduction()
	s.showDelivery()
	s.showUpdate()
	s.showOutage()
	s.showReleases()
	s.showBoard()

	s.runQuietly("budget", "delete", "slow")
	s.chapter("Your turn")
	s.say("The sites keep running, and their links have no limit now.")
}

// showIntroduction applies the settings and the display names of the groups, and shows the tree.
func (s *stage) showIntroduction() {
	text := settings
	file := filepath.Join(s.Dir, "settings.yaml")
	for _, p := range demoSites {
		if p.displayName != "" {
			text += fmt.Sprintf("---\napiVersion: fanout/v1\nkind: Group\nmetadata: {name: %s}\nspec: {groups: [%s], displayName: %s}\n",
				filepath.Base(p.group), p.group, p.displayName)
		}
	}
	s.failOnError(os.WriteFile(file, []byte(text), 0o600))

	s.waitSynced()
	s.runQuietly("apply", "-f", file)

	s.say("This is a company with headquarters, two provinces and four cities. Each site has a real agent and its "+
		"own registry, and each link between them is limited to %s. All figures are measured now.", linkRate)
	s.waitSynced()
	s.showCommand("tree")
}

// showDelivery is chapter 1: it pushes version 0, and waits until all sites have it.
func (s *stage) showDelivery() {
	s.chapter("1. One push reaches all sites")
	s.say("We push the image of a small web shop to headquarters. fanout takes it to the provinces, and from there to the cities.")
	size := s.push(0)
	took := s.showCommand("publish " + ref(0) + " --wait")
	s.say("%s reached all sites in %.1f s. %s", view.Bytes(size), took.Seconds(), s.describeServing(tag(0), 0))
}

// showUpdate is chapter 2: it pushes version 1, and shows how much the deltas have saved.
func (s *stage) showUpdate() {
	s.chapter("2. An update costs only what has changed")
	s.say("Version %s has one new picture and some new prices. Its layer has a new digest, so a plain copy would "+
		"send all of it again.", tag(1))
	size := s.push(1)
	s.showCommand("publish " + ref(1) + " --wait")

	// The numbers of bytes are known only for the sites that have confirmed the image.
	var sites []view.Site
	s.waitUntil(func() bool {
		sites = runJSON[view.Where](s, "where", ref(1)).Sites
		return !slices.ContainsFunc(sites, func(site view.Site) bool { return !site.Confirmed })
	})
	s.showCommand("where " + ref(1))
	s.say("%s", describeSavings(size, sites))
}

// describeSavings returns a paragraph about the bytes that deltas have saved on the links, according to the
// reports of the sites. size is the size of the whole image.
func describeSavings(size int64, sites []view.Site) string {
	var links, linksWithDelta, deltaBytes int64
	for _, site := range sites {
		if site.Group == demoSites[headquartersIndex].group {
			continue // only the sites below headquarters have a link to a parent
		}
		links++
		if site.BytesSaved > 0 {
			linksWithDelta++
			deltaBytes += site.BytesReceived
		}
	}

	if linksWithDelta == 0 {
		return fmt.Sprintf("No site reports a delta for the %s of this image. The machine may be too busy to make one.", view.Bytes(size))
	}
	averageDelta := deltaBytes / linksWithDelta
	return fmt.Sprintf("On %d of %d links, a delta of %s replaced %s: that is %.1f %%. Those sites rebuilt the layer "+
		"with the same digest. Inside headquarters, it travels whole.",
		linksWithDelta, links, view.Bytes(averageDelta), view.Bytes(size), 100*float64(averageDelta)/float64(size))
}

// showOutage is chapter 3: it cuts the link to Shenzhen, pushes a version, and shows that the city catches up
// when the link is back.
func (s *stage) showOutage() {
	city := s.Sites[shenzhenIndex]
	s.chapter("3. A city is cut off, and catches up by itself")
	s.say("We break the link to Shenzhen, and push version %s. The city's agent and registry keep running.", tag(2))
	s.link.cut()
	s.waitUntil(func() bool {
		groups := runJSON[view.Tree](s, "tree", city.Group).Groups
		return slices.ContainsFunc(groups, func(g view.Group) bool {
			return states.Site(g.State) == states.Unreachable
		})
	})

	s.push(2)

	// Wait for all sites except Shenzhen.
	s.runQuietly("publish", ref(2), "--wait", "--min", fmt.Sprint(len(s.Sites)-1))
	s.showCommand("why " + ref(2) + " shenzhen")
	s.pause(outputPause)
	if s.digestAt(city, tag(1)) != "" {
		s.say("%s Shenzhen's registry still serves %s.", s.describeServing(tag(2), 2), tag(1))
	}

	s.say("Now the link comes back. Nobody repairs or restarts anything.")
	s.link.restore()
	began := time.Now()
	s.waitUntil(func() bool { return s.digestAt(city, tag(2)) != "" })
	took := time.Since(began)

	s.runQuietly("publish", ref(2), "--wait")
	s.showCommand("why " + ref(2) + " shenzhen")
	s.say("Shenzhen caught up in %.1f s. %s", took.Seconds(), s.describeServing(tag(2), 2))
}

// showReleases plays chapters 4 and 5. Both begin with a tag "stable", and with a simulated cluster in Shenzhen
// that reports on the health of the image with that tag.
func (s *stage) showReleases() {
	s.runQuietly("promote", ref(1), "--as", "stable", "--yes", "--wait")
	stop := s.simulateCluster(s.Sites[shenzhenIndex])
	defer stop()

	s.showGoodRelease()
	s.showCrashingRelease()
}

// showGoodRelease is chapter 4: it moves "stable" to version 2 in waves.
func (s *stage) showGoodRelease() {
	s.chapter("4. A release goes out in waves")
	s.say("The shops run the tag \"stable\", which is version %s. We move it to %s in three waves. The first is "+
		"Shenzhen, the canary, where it must run healthy.", tag(1), tag(2))
	s.say("No container runs in this demo. A loop plays Shenzhen's cluster: it reads the tag there, and calls \"fanoutctl report\".")

	// Wait until headquarters has learned of the cluster. Until then the dry run fails, and runQuietly retries
	// it.
	s.runQuietly("promote", ref(2), "--as", "stable", "--plan", "waves", "--dry-run")

	s.showCommand(promoteInWaves(2))
	s.waitSynced()
	s.say("%s", s.describeServing("stable", 2))
}

// showCrashingRelease is chapter 5: it releases a version that crashes at the canary, and shows that "stable"
// returns to version 2.
func (s *stage) showCrashingRelease() {
	s.chapter("5. A release that crashes stops at the canary")
	s.say("The loop will report that version %s crashes. The plan says \"await: healthy\" and \"onFailure: rollback\".", tag(crashingVersion))
	s.push(crashingVersion)
	s.runQuietly("publish", ref(crashingVersion), "--wait")
	s.showFailingCommand(promoteInWaves(crashingVersion))

	// Wait until the rollback has reached the canary's registry.
	canary := s.Sites[shenzhenIndex]
	s.waitUntil(func() bool { return s.digestAt(canary, "stable") == s.digestAt(canary, tag(2)) })
	s.say("Nobody had to act. %s", s.describeServing("stable", 2))
}

// promoteInWaves returns the command that moves "stable" to a version, following the plan in settings.
func promoteInWaves(version int) string {
	return "promote " + ref(version) + " --as stable --plan waves --yes --wait"
}

// printInvitation prints the addresses of the sites, and commands that the user can try. Scripts wait for its
// last line.
func (s *stage) printInvitation() {
	hq := s.Sites[headquartersIndex]
	program := programCommand()

	tree := s.waitSynced()
	s.print(fmt.Sprintf("\n%s\nEvery registry has %s:\n", tree.Summary(), ref(0)))
	for _, site := range s.Sites {
		fmt.Fprintf(s, "  %-6s %-24s http://%s\n", site.Name, site.Group, site.Registry)
	}

	s.print(fmt.Sprintf(`
In another terminal, see what needs you, and open the web page:
%[3]s%[4]sPush your own image to headquarters, and see where it is:
  crane copy IMAGE %[1]s/my/app:1.0
  docker tag IMAGE %[1]s/my/app:1.0 && \
      docker push %[1]s/my/app:1.0
%[5]sThe agent at headquarters also answers at its own addresses:
%[6]s  http://%[2]s/ in a browser

Press Ctrl-C to stop the demo.
`,
		hq.Registry, // [1]
		hq.HTTP,     // [2]
		exampleLine(program, s.targetFlag+" status"),           // [3]
		exampleLine(program, s.targetFlag+" ui"),               // [4]
		exampleLine(program, s.targetFlag+" where my/app:1.0"), // [5]
		exampleLine(program, "--server "+hq.Fabric+" tree"),    // [6]
	))
}

// exampleLine returns an indented command for the user to copy. A long command continues after a backslash.
func exampleLine(program, args string) string {
	return "  " + wrapText(program+" "+args, " \\\n      ") + "\n"
}

// waitSynced waits until all groups and sites are synced, and returns the tree in that state.
func (s *stage) waitSynced() (tree view.Tree) {
	s.waitUntil(func() bool {
		tree = runJSON[view.Tree](s, "tree")
		return isTreeSynced(tree, len(s.Sites))
	})
	return tree
}

// isTreeSynced reports whether all groups in the tree are synced, and have siteCount synced sites in total.
func isTreeSynced(tree view.Tree, siteCount int) bool {
	synced := 0
	for _, g := range tree.Groups {
		// The sites of a group can be synced before the group has reached its parent, so both are checked.
		if states.Site(g.State) != states.Synced {
			return false
		}
		for _, m := range g.Members {
			if states.Site(m.State) == states.Synced {
				synced++
			}
		}
	}
	return synced == siteCount
}

// push pushes a version of the sample image to headquarters, and returns the size of its blobs.
func (s *stage) push(version int) (size int64) {
	headquartersSite := s.Sites[headquartersIndex]
	fmt.Fprintf(s, "\nPushing %s to %s …\n", ref(version), headquartersSite.Registry)
	s.withRegistryClient(headquartersSite, func(c *registry.Client) (err error) {
		size, err = pushSample(s.ctx, c, version)
		return err
	})
	return size
}

// describeServing returns a sentence about how many registries serve a version of the sample image under
// servedTag, which is the version's own tag or "stable". It asks the registries themselves, not the agents.
func (s *stage) describeServing(servedTag string, version int) string {
	want := s.digestAt(s.Sites[headquartersIndex], tag(version))
	serving := 0
	for _, site := range s.Sites {
		if s.digestAt(site, servedTag) == want {
			serving++
		}
	}

	if servedTag != tag(version) {
		return fmt.Sprintf("%d of %d registries serve %s as %q.", serving, len(s.Sites), tag(version), servedTag)
	}
	return fmt.Sprintf("%d of %d registries serve %s.", serving, len(s.Sites), servedTag)
}

// digestAt returns the digest of a tag in the registry of a site, or "" if it lacks the tag.
func (s *stage) digestAt(site Site, tagName string) (digest string) {
	s.withRegistryClient(site, func(c *registry.Client) error {
		m, err := c.Manifest(s.ctx, repository, tagName)
		digest = m.Digest
		if errors.Is(err, registry.ErrNotFound) {
			return nil
		}
		return err
	})
	return digest
}

// withRegistryClient calls use with a client for the registry of a site. An error ends the story.
func (s *stage) withRegistryClient(site Site, use func(*registry.Client) error) {
	c, err := registry.New(registry.Config{URL: "http://" + site.Registry})
	if err != nil {
		s.fail(err)
		return
	}
	defer c.CloseIdle()
	s.failOnError(use(c))
}
