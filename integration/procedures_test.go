package integration

import (
	"os"
	"testing"
)

// TestProcedures_Long moves a city, makes a backup, closes a site and restores headquarters, with the manual's commands.
func TestProcedures_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	o := newOperated(t, "operate/members.md", "operate/backup.md")
	o.initHeadquarters()
	for _, s := range [][2]string{{"hq/gd", "gd-a"}, {"hq/hn", "hn-a"}, {"hq/shop", "shop"}, {"hq/gd/sz", "sz-a"}} {
		o.join(s[1], "fanoutctl token create --group "+s[0]+" --site "+s[1])
	}
	o.push("1")
	o.waitServes("sz-a", "1", true)

	move := o.commands("Move a city to another province")
	o.stop["sz-a"]()
	o.ctl("hq-a", move[0])
	for _, dir := range []string{"etc", "data/raft", "data/store"} {
		o.must(os.RemoveAll(o.path("sz-a", dir)))
	}
	o.join("sz-a", move[1])
	o.push("leak")
	o.waitServes("sz-a", "leak", true)

	o.backUp()
	closing := o.commands("Close a site")
	o.stop["shop"]()
	o.ctl("hq-a", closing[0], "Revoked")
	o.ctl("hq-a", "fanoutctl unpublish team/app:leak --purge --yes")
	o.push("2")
	o.waitServes("gd-a", "2", true)
	o.waitServes("sz-a", "2", true)

	o.restore()
	o.ctl("hq-a", "fanoutctl access list", "shop")
	o.start("shop")
	o.push("3")
	o.waitServes("sz-a", "3", true)
	o.waitServes("sz-a", "2", true)
	o.waitServes("sz-a", "leak", false)
	o.waitServes("hq-a", "leak", false)
	o.finds("shop", "revoked")
	o.waitServes("shop", "3", false)
	o.ctl("hq-a", closing[1])
	o.waitServes("shop", "3", true)
}
