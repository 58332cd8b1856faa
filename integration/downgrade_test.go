package integration

import (
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
)

// TestDowngrade_Long installs a release and upgrades it. It then takes a city and headquarters back with the commands of
// docs/upgrade.md, and upgrades them again.
func TestDowngrade_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	for _, release := range []struct{ version, commit string }{
		{"0.3.0", "a52c61ef93b7a32ece8dbfc1031e631eb1fe69fd"},
		{"0.4.0", "33054cca9b5379a2097c49ba45a87cc5252962eb"},
	} {
		t.Run(release.version, func(t *testing.T) {
			old := releasePrograms(t, release.commit)
			o := installRelease(t, old)
			var tags []string
			delivers := func(tag string) {
				t.Helper()
				o.ctl("hq-a", "fanoutctl tree", "3 synced")
				o.push(tag)
				tags = append(tags, tag)
				for _, tag := range tags {
					o.ctl("hq-a", "fanoutctl images", "team/app:"+tag)
					for site := range o.sites {
						o.waitServes(site, tag, true)
					}
				}
			}
			delivers("installed")
			o.upgrade("hq-a", "city", "other")
			delivers("upgraded")
			o.takeCityBack(old)
			delivers("city")
			o.takeHeadquartersBack(old)
			delivers("headquarters")
			o.upgrade("hq-a", "city")
			delivers("again")
		})
	}
}

// installRelease installs headquarters and two cities with the programs in a directory.
func installRelease(t *testing.T, programs string) *operated {
	manual, err := os.ReadFile("../docs/upgrade.md")
	o := &operated{t: t, subnet: fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250)), home: t.TempDir(),
		manual: string(manual), sites: map[string]*machine{}, stop: map[string]func(){}}
	o.must(err)
	hq := o.at("hq-a")
	hq.installed = programs
	_, err = hq.run(o.home, "fanoutctl", append([]string{"init", "--site", "hq-a"}, hq.flags()...)...)
	o.must(err)
	o.start("hq-a")
	for _, site := range []string{"city", "other"} {
		o.at(site).installed = programs
		o.join(site, "fanoutctl token create --group hq/"+site+" --site "+site)
	}
	return o
}
