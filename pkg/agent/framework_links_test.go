// This file has helpers for links, budgets and seeding from a disk.

package agent

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	"github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

// linkTo returns the link whose direction Forward leads to another site.
func (s *site) linkTo(other *site) *world.Link { return s.world.Link(s.name, other.name) }

// applyBudget replaces all budgets by one, and waits until some sites know it.
func (s *site) applyBudget(spec string, at ...*site) {
	s.t.Helper()
	file := "apiVersion: fanout/v1\nkind: Budget\nmetadata: {name: offices}\nspec: " + spec
	list, _, err := plan.ParseBudgets("budget.yaml", []byte(file), time.LoadLocation, budget.ParseRate)
	must(s.t, err)
	_, err = s.admin.SetBudgets(s.t.Context(), &adminv1.SetBudgetsRequest{Budgets: list})
	must(s.t, err)
	for _, other := range at {
		eventually(s.t, other.name+" knows the budget", func() error {
			r, err := other.admin.Budgets(s.t.Context(), &adminv1.BudgetsRequest{})
			if err == nil && len(r.GetBudgets()) == 0 {
				err = errors.New("it has none")
			}
			return err
		})
	}
	time.Sleep(time.Second)
}

// measureLinkRate waits, and returns how many bytes a second a link has carried meanwhile in both directions.
func measureLinkRate(l *world.Link, d time.Duration) float64 {
	before := l.Forward.Bytes() + l.Back.Bytes()
	time.Sleep(d)
	return float64(l.Forward.Bytes()+l.Back.Bytes()-before) / d.Seconds()
}

// startLinkMeter returns a function that checks what a link has carried downward from now on: some content, and
// perhaps a part of it again.
func startLinkMeter(t *testing.T, l *world.Link) func(content, again int64) {
	before := l.Forward.Bytes()
	return func(content, again int64) {
		t.Helper()
		if n := l.Forward.Bytes() - before; n < content || n > content+content/256+again+chatter {
			t.Errorf("the link has carried %d bytes for %d of content", n, content)
		}
	}
}

func (s *site) fallBackTo(parent *site) {
	s.restartWith("parents: [", fmt.Sprintf("fallbackParents: [%q], parents: [", parent.addr(7401)))
}

func (s *site) waitAttachedTo(parent string) {
	s.t.Helper()
	until(s.t, s.name+" is attached to "+parent, func() bool { return s.agent.Node.Roster().Parent == parent })
}

// carrierOf waits until the site reports a carrier of a group other than a given one, and returns its name.
func (s *site) carrierOf(group, but string) (name string) {
	s.t.Helper()
	until(s.t, group+" has a carrier that is not "+but, func() bool {
		name = s.groups()[group].GetCarrier()
		return name != "" && name != but
	})
	return name
}

// seedDisk has blobs by their digests.
type seedDisk map[string][]byte

func (s *site) listSeed(group string) ([]*seedv1.ListSeedResponse, error) {
	return receiveAll[seedv1.ListSeedResponse](seedv1.NewSeedServiceClient(s.conn).ListSeed(s.t.Context(), &seedv1.ListSeedRequest{Group: group}))
}

// exportSeed returns the blobs that a group lacks, and the refs of their images in the order of the list.
func (s *site) exportSeed(group string) (disk seedDisk, refs []string) {
	s.t.Helper()
	images, err := s.listSeed(group)
	must(s.t, err)
	disk = seedDisk{}
	for _, image := range images {
		refs = append(refs, image.GetRef()+image.GetProblem())
		for _, b := range image.GetBlobs() {
			parts, err := receiveAll[seedv1.ReadSeedResponse](seedv1.NewSeedServiceClient(s.conn).ReadSeed(s.t.Context(),
				&seedv1.ReadSeedRequest{Ref: image.GetRef(), Digest: b.GetDigest()}))
			must(s.t, err)
			for _, part := range parts {
				disk[b.GetDigest()] = append(disk[b.GetDigest()], part.GetData()...)
			}
		}
	}
	return disk, refs
}

// importSeed imports a disk, and returns the digests by their results.
func (s *site) importSeed(disk seedDisk) map[seedv1.ImportSeedResponse_Kind][]string {
	s.t.Helper()
	stream, err := seedv1.NewSeedServiceClient(s.conn).ImportSeed(s.t.Context())
	must(s.t, err)
	results := map[seedv1.ImportSeedResponse_Kind][]string{}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return results
		}
		must(s.t, err)
		switch content, has := disk[m.GetBlob().GetDigest()]; {
		case m.GetKind() != seedv1.ImportSeedResponse_KIND_READ:
			results[m.GetKind()] = append(results[m.GetKind()], m.GetBlob().GetDigest())
		case has:
			must(s.t, stream.Send(&seedv1.ImportSeedRequest{Data: content[m.GetOffset():][:m.GetLength()]}))
		default:
			must(s.t, stream.Send(&seedv1.ImportSeedRequest{Absent: true}))
		}
	}
}

// stopLink gives a group a budget of zero, as soon as headquarters can.
func (s *site) stopLink(groups ...string) {
	s.t.Helper()
	eventually(s.t, "the budget is set", func() error {
		_, err := s.admin.SetBudgets(s.t.Context(), &adminv1.SetBudgetsRequest{Budgets: []*catalogv1.Budget{
			{Name: "seed", Groups: groups, Link: []*catalogv1.RatePeriod{{Days: 0x7f, To: 1440}}}}})
		return err
	})
	time.Sleep(5 * time.Second)
}

// thinLink is the rate of a link on which deltas pay, in bytes per second.
const thinLink = 128 << 10

// throttleLink slows down the link to a group, and returns its way down.
func (s *site) throttleLink(parent, group string) *world.Way {
	link := s.world.Link(parent, group)
	link.Shape(thinLink, 10*time.Millisecond)
	return link.Forward
}

// A day of the test lasts two minutes, and holds last a week of such days. No regular garbage collection runs.
const shortDay, shortNight = time.Minute, time.Minute

// openLinkOnlyAtNight gives a group a link that is open only at night, and waits for the first morning.
func (s *site) openLinkOnlyAtNight(group string, days int) {
	first := time.Now().UTC().Truncate(time.Minute).Add(time.Minute)
	var periods []string
	for day := range days {
		morning := first.Add(time.Duration(day) * (shortDay + shortNight))
		periods = append(periods, fmt.Sprintf("{from: %q, to: %q, rate: 0}", morning.Format("15:04"), morning.Add(shortDay).Format("15:04")))
	}
	s.applyBudget(fmt.Sprintf("{groups: [%s], timezone: UTC, link: [%s]}", group, strings.Join(periods, ", ")))
	time.Sleep(time.Until(first))
}
