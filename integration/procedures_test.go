package integration

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// operated is a tree whose operator follows docs/members.md and docs/backup.md.
type operated struct {
	t                    *testing.T
	subnet, home, manual string
	sites                map[string]*machine
	stop                 map[string]func()
}

func (o *operated) must(err error) {
	o.t.Helper()
	if err != nil {
		o.t.Fatal(err)
	}
}

func (o *operated) at(site string) *machine {
	if o.sites[site] == nil {
		o.sites[site] = &machine{t: o.t, host: fmt.Sprintf("%s.%d", o.subnet, len(o.sites)+1), dir: o.t.TempDir()}
	}
	return o.sites[site]
}

func (o *operated) path(site, name string) string { return filepath.Join(o.at(site).dir, name) }

func (o *operated) start(site string) {
	o.stop[site] = o.at(site).agent("--config", o.path(site, "etc/fanoutd.yaml"))
}

// commands returns the commands below a heading of the manual, with the paths of this test.
func (o *operated) commands(heading string) (lines []string) {
	_, text, _ := strings.Cut(o.manual, "# "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n#")
	text = strings.NewReplacer("/backup", o.home, "/etc/fanout", o.path("hq-a", "etc")).Replace(text)
	return regexp.MustCompile(`(?m)^ *(fanoutctl|mkdir|mv) .*`).FindAllString(text, -1)
}

func (o *operated) try(site, line string) (string, error) {
	return o.at(site).run(o.home, "fanoutctl", append(strings.Fields(line)[1:], "--server", "unix:"+o.path(site, "data/fanoutd.sock"))...)
}

// ctl runs a command until it succeeds and prints some words.
func (o *operated) ctl(site, line string, words ...string) (out string) {
	o.t.Helper()
	eventually(o.t, line, func() (err error) {
		out, err = o.try(site, line)
		return errors.Join(err, says(out, words...))
	})
	return out
}

// finds waits until doctor says something, whatever its exit code.
func (o *operated) finds(site, text string) {
	o.t.Helper()
	eventually(o.t, "doctor at "+site, func() error {
		out, err := o.try(site, "fanoutctl doctor -o json")
		return says(fmt.Sprint(out, err), text)
	})
}

func (o *operated) join(site, createToken string) {
	o.stop[site] = o.at(site).agent(append(strings.Fields(o.ctl("hq-a", createToken))[1:], o.at(site).flags()...)...)
	o.ctl("hq-a", "fanoutctl tree", fmt.Sprintf("%d sites: %[1]d synced", len(o.sites)))
}

func (o *operated) ref(site, tag string) name.Reference {
	ref, err := name.ParseReference(o.at(site).host+":5000/team/app:"+tag, name.Insecure)
	o.must(err)
	return ref
}

func (o *operated) push(tag string) {
	o.must(remote.Write(o.ref("hq-a", tag), image(o.t, 1<<10, 1)))
}

func (o *operated) shows(site, tag string, want bool) {
	o.t.Helper()
	eventually(o.t, fmt.Sprintf("%s shows %s: %t", site, tag, want), func() error {
		if _, err := remote.Head(o.ref(site, tag)); (err == nil) != want {
			return errors.Join(errors.New("not yet"), err)
		}
		return nil
	})
}

// TestProcedures_Long moves a city, makes a backup, closes a site and restores headquarters, with the manual's commands.
func TestProcedures_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	members, err := os.ReadFile("../docs/members.md")
	backup, backupErr := os.ReadFile("../docs/backup.md")
	o := &operated{t: t, subnet: fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250)), home: t.TempDir(),
		manual: string(members) + string(backup), sites: map[string]*machine{}, stop: map[string]func(){}}
	o.must(errors.Join(err, backupErr))
	_, err = o.at("hq-a").run(o.home, "fanoutctl", append([]string{"init", "--site", "hq-a"}, o.at("hq-a").flags()...)...)
	o.must(err)
	o.start("hq-a")
	for _, s := range [][2]string{{"hq/gd", "gd-a"}, {"hq/hn", "hn-a"}, {"hq/shop", "shop"}, {"hq/gd/sz", "sz-a"}} {
		o.join(s[1], "fanoutctl token create --group "+s[0]+" --site "+s[1])
	}
	o.push("1")
	o.shows("sz-a", "1", true)

	move := o.commands("Move a city to another province")
	o.stop["sz-a"]()
	o.ctl("hq-a", move[0])
	for _, dir := range []string{"etc", "data/raft", "data/store"} {
		o.must(os.RemoveAll(o.path("sz-a", dir)))
	}
	o.join("sz-a", move[1])
	o.push("leak")
	o.shows("sz-a", "leak", true)

	o.backUp()
	closing := o.commands("Close a site")
	o.stop["shop"]()
	o.ctl("hq-a", closing[0], "Revoked")
	o.ctl("hq-a", "fanoutctl unpublish team/app:leak --purge --yes")
	o.push("2")
	o.shows("gd-a", "2", true)
	o.shows("sz-a", "2", true)

	o.restore()
	o.ctl("hq-a", "fanoutctl access list", "shop")
	o.start("shop")
	o.push("3")
	o.shows("sz-a", "3", true)
	o.shows("sz-a", "2", true)
	o.shows("sz-a", "leak", false)
	o.shows("hq-a", "leak", false)
	o.finds("shop", "revoked")
	o.shows("shop", "3", false)
	o.ctl("hq-a", closing[1])
	o.shows("shop", "3", true)
}

func (o *operated) backUp() {
	line := o.commands("Back up headquarters")[0] + " --config "
	for site, want := range map[string]string{"gd-a": "not headquarters", "hq-a": "only the agent on this machine"} {
		_, err := o.try("gd-a", line+o.path(site, "etc/fanoutd.yaml"))
		o.must(says(fmt.Sprint(err), want))
	}
	o.ctl("hq-a", line+o.path("hq-a", "etc/fanoutd.yaml"))
	if info, err := os.Stat(filepath.Join(o.home, "headquarters.tar")); err != nil || info.Mode() != 0o600 {
		o.t.Errorf("the backup: %v, %v", info, err)
	}
	o.finds("hq-a", "less than 1 hour old")
	o.stop["hq-a"]() // so that no file changes during the copy
	o.must(os.CopyFS(filepath.Join(o.home, "registry"), os.DirFS(o.path("hq-a", "data/registry"))))
	o.start("hq-a")
	o.ctl("hq-a", "fanoutctl tree", "5 synced")
}

func (o *operated) restore() {
	o.stop["hq-a"]()
	o.must(os.RemoveAll(o.at("hq-a").dir))
	steps := o.commands("Restore headquarters on a new machine")
	o.ctl("hq-a", steps[0]+" --dir "+o.path("hq-a", "etc"))
	if _, err := os.Stat(o.path("hq-a", "etc/trust/root.key")); !errors.Is(err, fs.ErrNotExist) {
		o.t.Errorf("the backup has root.key: %v", err)
	}
	o.must(os.CopyFS(o.path("hq-a", "data/registry"), os.DirFS(filepath.Join(o.home, "registry"))))
	o.start("hq-a")
	o.ctl("hq-a", steps[1])
	for _, site := range []string{"gd-a", "hn-a", "sz-a"} {
		o.finds(site, `loses 1 record (team/app:2)"`)
		o.ctl(site, "fanoutctl epoch accept", "loses 1 record (team/app:2).")
	}
	o.ctl("hq-a", "fanoutctl token create --user alice") // the authority is back
}
