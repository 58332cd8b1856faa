package demo

import (
	"slices"

	"github.com/fanout-io/fanout/internal/board"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/view"
)

// showBoard is chapter 6: it releases some more applications, and shows which version of each runs where.
func (s *stage) showBoard() {
	s.chapter("6. Which version runs where")
	s.say("We release three more applications. The rollout of demo/api 2.1 has reached the canary, and waits for an " +
		"approval. One cluster reports that it still runs the old demo/pay.")

	s.pushStubs("demo/api", "2.0", "2.1")
	s.pushStubs("demo/pay", "3.4", "3.5")
	s.pushStubs("demo/search", "7.0")
	s.runQuietly("promote", "demo/api:2.0", "demo/pay:3.4", "demo/search:7.0", "--as", "stable", "--yes", "--wait")
	s.runQuietly("promote", "demo/pay:3.5", "--as", "stable", "--yes", "--wait")
	s.runQuietly("promote", "demo/api:2.1", "--as", "stable", "--plan", "approved", "--yes")

	city := s.Sites[len(s.Sites)-1]
	cityStage := *s
	cityStage.targetFlag = "--server " + city.Fabric
	oldImage := "demo/pay@" + runJSON[view.Where](s, "where", "demo/pay:3.4").Digest
	cityStage.runQuietly("report", "--cluster", "shops", "--healthy", oldImage, "--ttl", "1h")

	// Wait until headquarters has heard of the canary and of the cluster.
	s.waitUntil(func() bool {
		doc := runJSON[board.Board](s, "get", "versions")
		return hasMark(doc, board.Mixed) && hasMark(doc, board.Clusters) && !hasMark(doc, board.Behind)
	})
	s.showCommand("get versions")
	s.say("The web page has this board under \"Versions\". You can approve the rollout there.")
}

// pushStubs pushes small images with the given tags to headquarters, and waits until all sites have them.
func (s *stage) pushStubs(repo string, tags ...string) {
	for _, tagName := range tags {
		s.withRegistryClient(s.Sites[headquartersIndex], func(c *registry.Client) error {
			return pushStub(s.ctx, c, repo, tagName)
		})
		s.runQuietly("publish", repo+":"+tagName, "--wait")
	}
}

// hasMark reports whether any cell of a board has a mark.
func hasMark(doc board.Board, mark board.Mark) bool {
	for _, app := range doc.Applications {
		for _, cell := range app.Cells {
			if slices.Contains(cell.Marks, mark) {
				return true
			}
		}
	}
	return false
}
