package agent

import (
	"fmt"
	"regexp"
	"testing"
	"time"
)

// TestScopes: a city, then its province, subscribe to more and to less. New content is fetched, and existing content is
// not sent again. Tags that are no longer subscribed stay, but no longer move.
func TestScopes(t *testing.T) { inWorld(t, testScopes) }

func testScopes(t *testing.T) {
	const size, web, api, db = 100 << 10, "app/web:1", "app/api:1", "db/x:1"
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", extra: "subscribe: {repositories: [app/**]}\n"},
		spec{name: "sz-a", group: "hq/gd/sz", extra: "subscribe: {repositories: [app/web]}\n"})
	hq, province, city := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	digests := map[string]string{}
	push := func(refs ...string) {
		for _, ref := range refs {
			digests[ref] = hq.push(ref, image(size, 1))
		}
	}
	subscribe := func(s *site, to string) {
		s.kill()
		s.settings = regexp.MustCompile(`repositories: \[.*\]`).ReplaceAllString(s.settings, fmt.Sprintf("repositories: [%s]", to))
		s.start()
	}
	has := func(s *site, refs ...string) {
		t.Helper()
		time.Sleep(time.Minute)
		for name := range sites {
			hq.waitSiteState(name, "synced")
		}
		for _, ref := range refs {
			s.waitServes(ref, digests[ref])
		}
	}
	push(web, api, db)
	has(province, web, api)
	has(city, web)
	must(t, province.checkGone(db))
	must(t, city.checkGone(db))

	// The city subscribes to more than its province has. So the province requests that, and shows it, too.
	before := receivedBytes(province)
	subscribe(city, "app/web, db/**")
	has(city, web, db)
	has(province, db)
	hq.waitRefStatus(db, "sz-a", inState("delivered"))
	must(t, city.checkGone(api))
	for _, got := range []float64{receivedBytes(province) - before, receivedBytes(city)} {
		if got < size || got >= 2*size {
			t.Errorf("a site has received %v bytes for one image of %d", got, size)
		}
	}

	old := digests[db]
	subscribe(city, "app/web")
	hq.waitRefStatus(db, "sz-a", inState("unsubscribed"))
	push(db, web)
	has(city, web)
	subscribe(province, `"**"`)
	has(province, web, api, db)
	city.waitServes(db, old)

	// The province subscribes to less than its city, whose content still passes through it.
	subscribe(province, "none/**")
	push(web, api)
	has(city, web)
}
