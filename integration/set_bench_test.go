package integration

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"
)

// BenchmarkSet promotes 32 services together, and measures for how long a city shows old images beside new ones.
func BenchmarkSet(b *testing.B) {
	const services = 32
	sites := start(b, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	tr := &train{t: b, hq: sites["hq-a"], dir: b.TempDir(), versions: map[string][]string{}}
	tr.apply("policy", tr.file("policy.yaml", "apiVersion: fanout/v1\nkind: Policy\nmetadata: {name: releases}\nspec: {repositories: [prod/**], delivery: staged}\n"))
	var names []string
	for i := range services {
		names = append(names, fmt.Sprintf("s%02d", i))
	}
	var mixed time.Duration
	for i := 0; b.Loop(); i++ {
		tag := fmt.Sprint(i)
		args := []string{"promote", "--as", "live"}
		for _, name := range names {
			args = append(args, "prod/"+name+":"+tag)
		}
		digests := tr.build(tag, names...)
		tr.begin(args...)
		changed := make([]time.Time, services)
		var wg sync.WaitGroup
		for j, name := range names {
			wg.Go(func() {
				for begin := time.Now(); checkServes(b, sites["sz-a"], "prod/"+name+":live", digests[j]) != nil; time.Sleep(10 * time.Millisecond) {
					if time.Since(begin) > 5*time.Minute {
						b.Errorf("%s does not arrive", name)
						return
					}
				}
				changed[j] = time.Now()
			})
		}
		wg.Wait()
		mixed += slices.MaxFunc(changed, time.Time.Compare).Sub(slices.MinFunc(changed, time.Time.Compare))
	}
	b.ReportMetric(float64(mixed.Milliseconds())/float64(b.N), "ms-mixed/set")
}
