package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	boardApplications = 50
	boardViewers      = 20
	// boardPause is the time between two requests of a web page that shows 331 groups.
	boardPause = 4 * time.Second
)

// board measures what open boards cost, while a cluster in each city runs all applications.
func (x *largeTree) board() {
	report := &adminv1.ReportClusterRequest{Cluster: "shop", Ttl: durationpb.New(time.Hour)}
	release := x.newRollout(rand.New(rand.NewPCG(1, 1)), nil)
	for i := range uint64(boardApplications) {
		img := x.smallImage(fmt.Sprint(stagedProject, "service", i), i, 100)
		source := x.ref(img.repo + ":v1")
		x.publish(rand.New(rand.NewPCG(1, 1)), source, img)
		release.add(img, source, "live")
		report.Images = append(report.Images, img.reported("healthy"))
	}
	release.promote(&adminv1.StartRolloutRequest{Plan: []byte(scalePlan)})
	release.follow(0)

	for _, city := range x.cities {
		_, err := ask(city, (*process).ReportCluster, report)
		x.must(err)
	}
	x.sleep(3 * time.Minute) // until unused connections are closed

	x.watchBoards(0)
	x.watchBoards(boardViewers)
}

// watchBoards prints what it costs if some viewers keep their boards open for four minutes.
func (x *largeTree) watchBoards(viewers int) {
	const length = 4 * time.Minute
	leader := x.root(x.hq()).running()
	link := x.cities[0].uplink
	bytesBefore := link.Forward.Bytes() + link.Back.Bytes()
	cpuBefore, _ := x.usage()

	var last *adminv1.BoardResponse
	for range length / boardPause {
		for range viewers {
			ctx, cancel := x.call()
			resp, err := leader.Board(ctx, &adminv1.BoardRequest{Polling: true})
			cancel()
			x.must(err)
			last = resp
		}
		x.sleep(boardPause)
	}

	cpu, _ := x.usage()
	carried := link.Forward.Bytes() + link.Back.Bytes() - bytesBefore
	x.t.Logf("%d open boards: %.1f %% of a core at all sites together, and %.0f bytes a second on a city's link",
		viewers, 100*(cpu-cpuBefore).Seconds()/length.Seconds(), float64(carried)/length.Seconds())
	if viewers == 0 {
		return
	}

	answered := 0
	for _, g := range last.GetGroups() {
		if g.GetClustersAsOf() != nil {
			answered++
		}
	}
	rows := len(last.GetApplications())
	x.must(unless(rows == boardApplications && answered == len(x.cities), "%d applications, and %d cities have answered", rows, answered))
}
