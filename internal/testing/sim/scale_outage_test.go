package sim

import (
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	screenRows, screenColumns = 24, 80
	// idleBytesPerDay is the most that a link at rest may carry. The rest of 5 MB is for the headers of TCP and IP, which
	// the simulated network does not have.
	idleBytesPerDay = 2.2e6
)

// outage lets the tree rest, and then powers off one province for two minutes.
func (x *largeTree) outage() {
	x.sleep(130 * time.Second) // until unused connections are closed
	x.checkIdleLinks(2 * time.Minute)
	x.printLookCost()

	province := x.cities[0].parent
	healed := x.disturb(province)
	history := x.root(x.hq()).running().supervisor.Agent().Node
	episodes := func() []*catalogv1.Episode { return history.Catalog().Episodes() }
	x.t.Logf("before the outage, headquarters stores %d bytes of history", sizeOf(episodes()))

	province.sites[0].crash(true)
	down := x.writesDuring(2*time.Minute, episodes)
	x.checkStatusFits(province)
	province.sites[0].boot()
	back := x.writesDuring(2*time.Minute, episodes)
	healed()
	x.t.Logf("the outage wrote raft entries with these bytes of episodes: %v; then headquarters stores %d bytes",
		append(down, back...), sizeOf(episodes()))
	x.converge()
}

// checkIdleLinks finds the busiest link of some time at rest.
func (x *largeTree) checkIdleLinks(length time.Duration) {
	carried := func(t *site) int64 { return t.group.uplink.Forward.Bytes() + t.group.uplink.Back.Bytes() }
	before := map[*site]int64{}
	for _, t := range x.below() {
		before[t] = carried(t)
	}
	x.sleep(length)
	var most int64
	for t, bytes := range before {
		most = max(most, carried(t)-bytes)
	}
	perDay := float64(most) * 24 / length.Hours()
	x.t.Logf("the busiest link at rest carries %.2f MB a day, without the headers of TCP and IP", perDay/1e6)
	x.must(unless(perDay < idleBytesPerDay, "a link at rest carries %.0f bytes a day", perDay))
}

// printLookCost prints what it costs to list the problems of the tree. The recorder does that each time that it looks, but
// without the call.
func (x *largeTree) printLookCost() {
	const looks = 200
	leader := x.root(x.hq()).running()
	before, _ := x.usage()
	for range looks {
		x.statusAt(leader)
	}
	after, _ := x.usage()
	x.t.Logf("one list of problems takes %s of processor time, with the call", (after-before)/looks)
}

// writesDuring lets time pass, and returns the bytes of the episodes that each raft entry has changed. It sees all
// entries, because the recorder writes less often than once a second.
func (x *largeTree) writesDuring(length time.Duration, stored func() []*catalogv1.Episode) (sizes []int) {
	for range length / time.Second {
		before := stored()
		x.sleep(time.Second)
		changed := slices.DeleteFunc(slices.Clone(stored()), func(e *catalogv1.Episode) bool { return slices.Contains(before, e) })
		if len(changed) > 0 {
			sizes = append(sizes, sizeOf(changed))
		}
	}
	return sizes
}

func sizeOf(episodes []*catalogv1.Episode) int {
	return proto.Size(&catalogv1.NoteEpisodes{Episodes: episodes})
}

// statusAt returns what fanoutctl status makes of an agent's tree.
func (x *largeTree) statusAt(p *process) view.Status {
	ctx, cancel := x.call()
	defer cancel()
	answer, err := first(p.Tree, &adminv1.TreeRequest{})(ctx)
	x.must(err)
	tree := view.TreeOf(answer.(*adminv1.TreeResponse))
	return view.StatusOf(tree, view.Rollouts{}, view.Conflicts{}, view.Deletions{})
}

// checkStatusFits checks that status blames only a province that is down, and fits on a screen.
func (x *largeTree) checkStatusFits(province *group) {
	status := x.statusAt(x.root(x.hq()).running())
	text, rows := status.Text(view.Style{Width: screenColumns}), 0
	for line := range strings.Lines(text) {
		rows += (utf8.RuneCountInString(line) + screenColumns - 1) / screenColumns
	}
	x.t.Logf("status takes %d rows:\n%s", rows, text)
	x.must(unless(rows <= screenRows, "status takes %d rows", rows))
	errors := slices.DeleteFunc(status.Problems, func(p view.Problem) bool { return p.Severity != view.SeverityError })
	blamesProvince := len(errors) == 1 && errors[0].Subject.Group == province.path
	x.must(unless(blamesProvince, "the errors are %+v", errors))
}
