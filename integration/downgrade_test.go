package integration

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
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
			old := released(t, release.commit)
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
						o.shows(site, tag, true)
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

func (o *operated) restartWith(site, programs string) {
	o.stop[site]()
	o.at(site).installed = programs
	_, err := o.at(site).run(o.home, "fanoutd", "--config", o.path(site, "etc/fanoutd.yaml"), "--check")
	o.must(err)
	o.start(site)
}

func (o *operated) upgrade(sites ...string) {
	for _, site := range sites {
		o.restartWith(site, binaries)
		eventually(o.t, site+" is at the newest feature level", func() error {
			out, err := o.try(site, "fanoutctl member list -o json")
			var group struct{ FeatureLevel uint32 }
			err = cmp.Or(err, json.Unmarshal([]byte(out), &group))
			if err == nil && group.FeatureLevel != catalog.FeatureLevel {
				return fmt.Errorf("level %d", group.FeatureLevel)
			}
			return err
		})
	}
}

// moveDatabases stops an agent, and runs commands of the manual in its data directory.
func (o *operated) moveDatabases(site string, lines []string) {
	o.stop[site]()
	for _, line := range lines {
		words := strings.Fields(strings.ReplaceAll(line, "/var/lib/fanoutd", o.path(site, "data")))
		o.must(exec.CommandContext(o.t.Context(), words[0], words[1:]...).Run())
	}
}

func (o *operated) takeCityBack(programs string) {
	o.moveDatabases("city", o.commands("A city or a province"))
	o.restartWith("city", programs)
}

func (o *operated) takeHeadquartersBack(programs string) {
	steps := o.commands("Headquarters")
	o.ctl("hq-a", "fanoutctl ca revoke user mallory")
	o.ctl("hq-a", steps[0])
	o.moveDatabases("hq-a", steps[1:3])
	file := o.path("hq-a", "etc/fanoutd.yaml")
	text, err := os.ReadFile(file)
	o.must(err)
	o.must(os.WriteFile(file, append(text, "publish: {existing: ignore}\n"...), 0o600))
	o.restartWith("hq-a", programs)
	o.ctl("hq-a", steps[3])
	o.ctl("hq-a", "fanoutctl access list", "mallory")
}
