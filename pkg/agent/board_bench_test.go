package agent

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// BenchmarkBoard measures how long the first board of 50 applications and 400 groups takes to arrive at a browser, and
// what twenty open boards cost the leader of headquarters. The processor time is that of the whole process. The
// provinces and cities only send reports, and have no clusters: see the scenario "board" of the simulation for those.
func BenchmarkBoard(b *testing.B) {
	hq := runTree(b, nil, "hq")["hq"]
	var refs []string
	for i := range 50 {
		refs = append(refs, fmt.Sprintf("shop/service%d:1.0", i))
		hq.push(refs[i])
	}
	eventually(b, "all pushes are published", func() error {
		if n := hq.Node.Catalog().Len(); n < len(refs) {
			return fmt.Errorf("%d records", n)
		}
		return nil
	})
	hq.promote("all", refs, func(ref string) string { return strings.TrimSuffix(ref, "1.0") + "live" }, "hq")

	ctx, cancel := context.WithCancel(b.Context())
	defer cancel()
	attachProvinces(b, ctx, hq)

	// The first span ends the work on the release, such as the holds of its images.
	b.ReportMetric(percentOfCore(), "%cpu-settling")
	b.ReportMetric(percentOfCore(), "%cpu-idle")

	began := time.Now()
	var opened sync.WaitGroup
	for range 20 {
		opened.Go(func() {
			if err := openBoard(ctx, hq.Config.HTTP.Listen); err != nil {
				b.Error(err)
			}
		})
	}
	opened.Wait()
	b.ReportMetric(float64(time.Since(began).Milliseconds()), "ms-first")

	b.ReportMetric(percentOfCore(), "%cpu")
	b.ReportMetric(0, "ns/op")
}

// percentOfCore returns how much processor time the process uses in the next 20 seconds.
func percentOfCore() float64 {
	const length = 20 * time.Second
	before := processorTime()
	<-time.After(length)
	return 100 * (processorTime() - before).Seconds() / length.Seconds()
}

// openBoard watches the feeds of the board until ctx ends. It returns when the last application has arrived.
func openBoard(ctx context.Context, address string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/api/v1/watch?feed=tree&feed=versions", nil)
	if err != nil {
		return err
	}
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return err
	}

	lines := bufio.NewReader(resp.Body)
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			return err
		}
		if strings.Contains(line, "shop/service49:live") {
			break
		}
	}

	go func() {
		defer resp.Body.Close()
		_, _ = lines.WriteTo(io.Discard)
	}()
	return nil
}
