package integration

import "testing"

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
		{"0.5.0", "db5cd02bf2cb36173b0667c39e63ffaedf743e82"},
		{"0.6.0", "99b681a01c0c0e658c1f913e74744f4f4f120da0"},
		{"0.7.0", "1ac0702d73c414f1d77449320d2977338f3738a5"},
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
	o := newOperated(t, "upgrade.md", "operate/members.md")
	o.at("hq-a").installed = programs
	o.initHeadquarters()
	for _, site := range []string{"city", "other"} {
		o.at(site).installed = programs
		o.join(site, "fanoutctl token create --group hq/"+site+" --site "+site)
	}
	return o
}
