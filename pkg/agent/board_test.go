package agent

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/board"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// boardTree has two provinces. One of them has two cities.
type boardTree struct{ hq, gd, sz, fs, hn *site }

func startBoardTree(t *testing.T) boardTree {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "hn", group: "hq/hn"},
		spec{name: "sz", group: "hq/gd/sz"}, spec{name: "fs", group: "hq/gd/fs"})
	b := boardTree{sites["hq"], sites["gd"], sites["sz"], sites["fs"], sites["hn"]}
	b.hq.waitDeliveredEverywhere("base/os:1", b.hq.push("base/os:1", image(100, 1)))
	b.hq.setStagedPolicy()
	return b
}

// release pushes an image, and promotes it to all groups. It returns its digest.
func (b boardTree) release(ref, as string) string {
	digest := b.hq.push(ref, image(100, 1))
	b.hq.promote(ref, as, everywhere).waitEnded(catalog.RolloutSucceeded)
	return digest
}

// apply releases a version of the product "shop" in one wave.
func (b boardTree) apply(version, wave string, refs ...string) startedRollout {
	b.hq.t.Helper()
	file := &catalogv1.ReleaseFile{Name: "shop", Version: version, Sha256: fmt.Sprintf("%x", sha256.Sum256([]byte(version)))}
	plan := fmt.Sprintf("{apiVersion: fanout/v1, kind: Release, metadata: {name: shop}, spec: {version: %q, refs: [%s], plan: {waves: [%s]}}}",
		version, strings.Join(refs, ", "), wave)
	req := &adminv1.StartRolloutRequest{Refs: refs, As: "live", Release: file, Plan: []byte(plan), PlanName: "shop.yaml"}

	var rollout startedRollout
	eventually(b.hq.t, "the release starts", func() error {
		got, err := b.hq.admin.StartRollout(b.hq.t.Context(), req)
		rollout = startedRollout{b.hq, got.GetRollout().GetId()}
		return err
	})
	rollout.waitEnded(catalog.RolloutSucceeded)
	return rollout
}

func (s *site) board(req *adminv1.BoardRequest) (board.Board, error) {
	resp, err := s.admin.Board(s.t.Context(), req)
	return board.Of(resp, view.SchemaVersion), err
}

// waitBoard waits until the board has exactly the given rows, each in the form "NAME COLUMN=VERSIONS(MARKS) …".
func (s *site) waitBoard(want ...string) (doc board.Board) {
	s.t.Helper()
	eventually(s.t, "the board of "+s.name, func() (err error) {
		if doc, err = s.board(&adminv1.BoardRequest{}); err != nil {
			return err
		}

		var rows []string
		for _, app := range doc.Applications {
			row := app.Name
			for _, cell := range app.Cells {
				row += " " + cell.Group + "=" + strings.Join(cell.Versions, ",")
				if len(cell.Marks) > 0 {
					row += fmt.Sprint(cell.Marks)
				}
			}
			rows = append(rows, row)
		}
		if !slices.Equal(rows, want) {
			return fmt.Errorf("it has %q, want %q", rows, want)
		}
		return nil
	})
	return doc
}

// waitEntry waits for the entry of a site in the first row of the board.
func (s *site) waitEntry(site, want string) {
	s.t.Helper()
	eventually(s.t, "the entry of "+site, func() error {
		doc, err := s.board(&adminv1.BoardRequest{})
		if err != nil {
			return err
		}

		got := "none"
		for _, cell := range doc.Applications[0].Cells {
			for _, e := range cell.Entries {
				if slices.Contains(e.Sites, site) {
					got = fmt.Sprintf("%s: %s, wants %s, next %s", e.State, e.Version, e.Want, e.Next)
					if e.Phase != "" {
						got += " (" + e.Phase + ")"
					}
				}
			}
		}
		if got != want {
			return fmt.Errorf("it is %q, want %q", got, want)
		}
		return nil
	})
}

func TestBoard_FollowsARelease(t *testing.T) { inWorld(t, testBoardFollowsARelease) }

func testBoardFollowsARelease(t *testing.T) {
	b := startBoardTree(t)
	b.hq.waitBoard()
	b.release("prod/web:1.0", "live")
	b.hq.waitBoard("prod/web:live hq=1.0 hq/gd=1.0 hq/hn=1.0")

	b.hq.push("prod/web:1.1", image(100, 1))
	rollout := b.hq.promote("prod/web:1.1", "live", "{name: canary, groups: [hq/gd/sz]}",
		"{name: rest, groups: ['**'], gates: {before: [{approval: {}}]}}")
	b.hq.waitBoard("prod/web:live hq=1.0[rollout] hq/gd=1.0,1.1[rollout mixed] hq/hn=1.0[rollout]")
	b.hq.waitEntry("sz", "delivered: 1.1, wants 1.1, next ")
	b.hq.waitEntry("fs", "delivered: 1.0, wants 1.0, next 1.1 (awaiting-approval)")

	// The province does not know whether the rollout goes on.
	b.gd.waitBoard("prod/web:live hq/gd=1.0 hq/gd/fs=1.0 hq/gd/sz=1.1")
	b.gd.waitEntry("fs", "delivered: 1.0, wants 1.0, next 1.1")

	// An aborted rollout marks the groups that keep its version.
	rollout.steer(catalog.SteerAbort)
	b.hq.waitBoard("prod/web:live hq=1.0 hq/gd=1.0,1.1[rollout mixed] hq/hn=1.0")
	b.hq.waitEntry("sz", "delivered: 1.1, wants 1.1, next 1.1 (aborted)")

	rollout.steer(catalog.SteerRollback)
	b.hq.waitBoard("prod/web:live hq=1.0 hq/gd=1.0 hq/hn=1.0")
	b.gd.waitBoard("prod/web:live hq/gd=1.0 hq/gd/fs=1.0 hq/gd/sz=1.0")
}

func TestBoard_BehindAndSilent(t *testing.T) { inWorld(t, testBoardBehindAndSilent) }

func testBoardBehindAndSilent(t *testing.T) {
	b := startBoardTree(t)
	b.release("app/web:1.0", "live")

	// A push moves the tag, since this repository is not staged.
	b.hq.freezeGroup("hq/gd/fs", time.Hour)
	b.hq.linkTo(b.hn).Cut()
	b.hq.waitSiteState("hn", "unreachable")
	next := image(100, 1)
	b.hq.push("app/web:1.1", next)
	b.hq.push("app/web:live", next)

	b.hq.waitBoard("app/web:live hq=1.1 hq/gd=1.1,1.0[behind mixed] hq/hn=[unknown]")
	b.hq.waitEntry("fs", "held: 1.0, wants 1.1, next ")
	b.hq.waitEntry("hn", "unknown: 1.0, wants 1.1, next ")

	// The province still answers for its region.
	b.hq.stop()
	eventually(t, "the province is cut off", func() error {
		doc := b.gd.waitBoard("app/web:live hq/gd=1.1 hq/gd/fs=1.0[behind] hq/gd/sz=1.1")
		if doc.CutOff == nil {
			return errors.New("it does not say so")
		}
		return nil
	})
}

func TestBoard_KindsOfApplications(t *testing.T) { inWorld(t, testBoardKindsOfApplications) }

func testBoardKindsOfApplications(t *testing.T) {
	b := startBoardTree(t)
	for _, ref := range []string{"prod/api:1", "prod/web:1", "prod/web:2"} {
		b.hq.push(ref, image(100, 1))
	}
	b.apply("2027.1", everywhere, "prod/api:1", "prod/web:1")
	b.apply("2027.2", everywhere, "prod/api:1", "prod/web:2")

	// Promoted versions share a row, and a commit names an image without a version.
	b.release("prod/db:14.1", "")
	b.hq.push("prod/db:14.2", image(100, 1))
	b.hq.promote("prod/db:14.2", "", "{name: all, groups: [hq, hq/hn]}").waitEnded(catalog.RolloutSucceeded)
	b.release("prod/pay:3fa9c1e", "live")
	b.hq.waitBoard(
		"prod/db hq=14.2 hq/gd=14.1 hq/hn=14.2",
		"prod/pay:live hq=3fa9c1e hq/gd=3fa9c1e hq/hn=3fa9c1e",
		"shop hq=2027.2 hq/gd=2027.2 hq/hn=2027.2")

	// A fix outside of a release file shows in the product, and gets a row of its own.
	b.hq.unpublish("prod/pay:live")
	b.release("prod/api:1.0.1", "live")
	b.hq.waitBoard(
		"prod/api:live hq=1.0.1 hq/gd=1.0.1 hq/hn=1.0.1",
		"prod/db hq=14.2 hq/gd=14.1 hq/hn=14.2",
		"shop hq=2027.2[mixed] hq/gd=2027.2[mixed] hq/hn=2027.2[mixed]")
}

func TestBoard_ProductOnlyWhereItWasReleased(t *testing.T) {
	inWorld(t, testBoardProductOnlyWhereItWasReleased)
}

func testBoardProductOnlyWhereItWasReleased(t *testing.T) {
	b := startBoardTree(t)
	const north, south = "{name: all, groups: [hq]}", "{name: all, groups: [hq/hn]}"
	for _, ref := range []string{"prod/proxy:1", "prod/web:1", "prod/web:2", "prod/old:1"} {
		b.hq.push(ref, image(100, 1))
	}

	// All groups have one of the images, but not the product.
	b.hq.promote("prod/proxy:1", "live", everywhere).waitEnded(catalog.RolloutSucceeded)
	b.apply("1", south, "prod/proxy:1", "prod/web:1")
	b.hq.waitBoard("shop hq/hn=1")

	// A group keeps its version, however many others the rest get. Equal images don't give it their names.
	for i := range 11 {
		b.apply(fmt.Sprint("2.", i), north, "prod/proxy:1", "prod/web:1", "prod/old:1")
	}
	b.hq.waitBoard("shop hq=2.10 hq/hn=1")

	// An image that has left the product gets its own row.
	b.apply("3", everywhere, "prod/proxy:1", "prod/web:2")
	const old = "prod/old:live hq=1"
	b.hq.waitBoard(old, "shop hq=3 hq/gd=3 hq/hn=3")

	b.hq.push("prod/web:3", image(100, 1))
	b.apply("4", everywhere, "prod/proxy:1", "prod/web:3").steer(catalog.SteerRollback)
	b.hq.waitBoard(old, "shop hq=3 hq/gd=3 hq/hn=3")
}

func TestBoard_ImagesWithOneName(t *testing.T) { inWorld(t, testBoardImagesWithOneName) }

func testBoardImagesWithOneName(t *testing.T) {
	b := startBoardTree(t)
	const south = "{name: all, groups: [hq, hq/hn]}"
	short := func(digest string) string { return digest[len("sha256:"):][:12] }

	db := b.release("prod/db:14.1", "")
	b.hq.push("prod/db:14.1", image(100, 1))
	b.hq.promote("prod/db:14.1", "", south).waitEnded(catalog.RolloutSucceeded)

	web := b.release("prod/web:main", "live")
	b.hq.push("prod/web:main", image(100, 1))
	b.hq.promote("prod/web:main", "live", south).waitEnded(catalog.RolloutSucceeded)

	b.hq.waitBoard(
		"prod/db hq=14.1 hq/gd=14.1@"+short(db)+" hq/hn=14.1",
		"prod/web:live hq=main hq/gd=main@"+short(web)+" hq/hn=main")
}

func TestBoard_ClustersWithTwoChannels(t *testing.T) { inWorld(t, testBoardClustersWithTwoChannels) }

func testBoardClustersWithTwoChannels(t *testing.T) {
	b := startBoardTree(t)
	old := b.release("prod/web:0.9", "live")
	live := b.release("prod/web:1.0", "live")
	canary := b.release("prod/web:1.1", "canary")
	const canaryRow = "prod/web:canary hq=1.1 hq/gd=1.1 hq/hn=1.1"

	workload := func(name, tag, digest string, role catalogv1.WorkloadRole) *adminv1.ReportedImage {
		return &adminv1.ReportedImage{Workload: name, Name: "prod/web:" + tag, Digest: digest, State: "healthy", Role: role}
	}
	cluster := b.sz.playCluster("shop", canary)
	b.hq.waitBoard(canaryRow, "prod/web:live hq=1.0 hq/gd=1.0[clusters] hq/hn=1.0")

	// Each Deployment has the image of its tag, and the old image belongs to a Job that has ended.
	cluster.images.Store(&[]*adminv1.ReportedImage{
		workload("Deployment web", "live", live, running.Service),
		workload("Deployment canary", "canary", canary, running.Service),
		workload("Job migrate", "live", old, running.Job),
	})
	b.hq.waitBoard(canaryRow, "prod/web:live hq=1.0 hq/gd=1.0 hq/hn=1.0")
}

func TestBoard_OldReplyIsNoAnswer(t *testing.T) { inWorld(t, testBoardOldReplyIsNoAnswer) }

func testBoardOldReplyIsNoAnswer(t *testing.T) {
	b := startBoardTree(t)
	b.sz.playCluster("shop", b.release("prod/web:1.0", "live"))
	eventually(t, "the city has answered", func() error {
		if doc := b.hq.waitBoard("prod/web:live hq=1.0 hq/gd=1.0 hq/hn=1.0"); doc.Columns[1].Groups[2].ClustersAsOf == nil {
			return errors.New("it has not")
		}
		return nil
	})
	time.Sleep(10 * time.Minute)

	// The city still counts as reachable, but no new answer can arrive.
	b.gd.linkTo(b.sz).Cut()
	doc, err := b.hq.board(&adminv1.BoardRequest{Polling: true})
	must(t, err)
	if marks := doc.Applications[0].Cells[1].Marks; !slices.Contains(marks, board.Unknown) {
		t.Errorf("the marks are %v, although the last answer is ten minutes old", marks)
	}
}

func TestBoard_Clusters(t *testing.T) { inWorld(t, testBoardClusters) }

func testBoardClusters(t *testing.T) {
	b := startBoardTree(t)
	old := b.release("prod/web:1.0", "live")
	current := b.release("prod/web:1.1", "live")

	cluster := b.sz.playCluster("shop", old)
	doc := b.hq.waitBoard("prod/web:live hq=1.1 hq/gd=1.1[clusters] hq/hn=1.1")
	if got, want := fmt.Sprint(doc.Applications[0].Cells[1].Clusters), "[{hq/gd/sz shop 1.0 healthy}]"; got != want {
		t.Errorf("the clusters are %s, want %s", got, want)
	}

	cluster.runs(current, "healthy")
	b.hq.waitBoard("prod/web:live hq=1.1 hq/gd=1.1 hq/hn=1.1")
	cluster.runs(current, "failing")
	b.hq.waitBoard("prod/web:live hq=1.1 hq/gd=1.1[clusters] hq/hn=1.1")

	// The last report of a silent cluster proves nothing.
	cluster.runs(current, "healthy")
	b.hq.waitBoard("prod/web:live hq=1.1 hq/gd=1.1 hq/hn=1.1")
	cluster.images.Store(nil)
	b.hq.waitBoard("prod/web:live hq=1.1 hq/gd=1.1[unknown] hq/hn=1.1")
}

func TestBoard_AsksOnlyWhileSomebodyLooks(t *testing.T) {
	inWorld(t, testBoardAsksOnlyWhileSomebodyLooks)
}

func testBoardAsksOnlyWhileSomebodyLooks(t *testing.T) {
	b := startBoardTree(t)
	report := &adminv1.ReportClusterRequest{Cluster: "shop", Ttl: durationpb.New(time.Hour)}
	report.Images = []*adminv1.ReportedImage{{Name: "prod/web", Digest: b.release("prod/web:1.0", "live"), State: "healthy"}}
	_, err := b.sz.admin.ReportCluster(t.Context(), report)
	must(t, err)
	time.Sleep(5 * time.Minute)

	// cost returns the bytes on the city's link in six minutes, beyond those of an idle link.
	link := b.gd.linkTo(b.sz)
	carried := func() int64 { return link.Forward.Bytes() + link.Back.Bytes() }
	var idle int64
	cost := func(viewers int, groups ...string) int64 {
		before := carried()
		for range 6 * 12 {
			for range viewers {
				_, err := b.hq.board(&adminv1.BoardRequest{Groups: groups, Polling: true})
				must(t, err)
			}
			time.Sleep(5 * time.Second)
		}
		return carried() - before - idle
	}
	idle = cost(0)
	const noise = 300

	if n := cost(1, "hq/hn"); n > noise {
		t.Errorf("the board of another region costs %d bytes", n)
	}
	one, twenty := cost(1), cost(20)
	if one < noise || twenty > one+noise {
		t.Errorf("one viewer costs %d bytes, and twenty cost %d", one, twenty)
	}
	if n := cost(0); n > noise {
		t.Errorf("%d bytes after the last viewer has left", n)
	}
}
