package integration

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// accountLife is a pull account that copies a robot of headquarters' Harbor.
type accountLife struct {
	*pair
	t       *testing.T
	robot   *harbor.Robot
	secrets map[string]bool // whether each is valid
	refs    map[string]bool // whether the account may pull each
}

// TestHarborRobots: after each step in the life of an account, status names exactly the registries that answer a secret
// wrongly. It needs the Harbors of TestHarbor.
func TestHarborRobots(t *testing.T) {
	const next = "Second-secret-2"
	l := &accountLife{pair: harborPair(t, "sweep: {interval: 2s}\n"), t: t}
	added := l.quotaProject()
	l.a.createProject(added, -1)
	l.refs = map[string]bool{l.repo("web:1"): true, added + "/web:1": false}
	for ref := range l.refs {
		l.b.waitServes(ref, l.a.push(ref, image(t, 1<<12, 1)))
	}
	first := l.createOriginal()

	l.change("create", "--repository", l.project+"/**", "--group", "hq/**", "--secret-file", l.file(first))
	l.secrets = map[string]bool{first: true, next: false}
	l.requireWrong("gd-a")
	l.setUp(l.gd, first, 0)
	l.requireWrong()

	l.change("rotate", "--secret-file", l.file(next))
	l.change("rotate", "--finish")
	l.secrets = map[string]bool{first: false, next: true}
	l.requireWrong("gd-a", "hq-a")
	l.setUp(l.gd, first, 1)
	l.setUp(l.hq, next, 0)
	l.requireWrong("gd-a")
	l.setUp(l.gd, next, 0)
	l.requireWrong()

	l.change("update", "--repository", l.project+"/**", "--repository", added+"/**")
	l.refs[added+"/web:1"] = true
	l.requireWrong("gd-a", "hq-a")
	l.setUp(l.gd, next, 0)
	l.requireWrong("hq-a")
	l.editOriginal(func(r *harbor.Robot) { r.LimitToPulls([]string{l.project, added}) })
	l.requireWrong()

	l.editOriginal(func(r *harbor.Robot) { r.Disable = true })
	l.requireWrong("hq-a")
	l.editOriginal(func(r *harbor.Robot) { r.Disable = false })

	l.change("revoke")
	l.secrets[next] = false
	l.requireWrong("gd-a", "hq-a")
	l.setUp(l.gd, "", 0)
	l.setUp(l.hq, "", 0)
	l.requireWrong()
}

// createOriginal creates the robot as a person would, and returns its secret.
func (l *accountLife) createOriginal() string {
	l.robot = &harbor.Robot{Name: uniqueName("pull"), Level: "system", Duration: 90}
	l.robot.LimitToPulls([]string{l.project})
	var made struct {
		ID           int64
		Name, Secret string
	}
	l.a.api("POST", "/robots", l.robot, &made)
	l.robot.ID, l.robot.Name = made.ID, made.Name
	l.t.Cleanup(func() { l.a.tidy("DELETE", fmt.Sprint("/robots/", made.ID)) })
	return made.Secret
}

func (l *accountLife) editOriginal(edit func(*harbor.Robot)) {
	path := fmt.Sprint("/robots/", l.robot.ID)
	l.a.api("GET", path, nil, l.robot)
	edit(l.robot)
	l.a.api("PUT", path, l.robot, nil)
}

func (l *accountLife) file(text string) string {
	file := filepath.Join(l.t.TempDir(), "file")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		l.t.Fatal(err)
	}
	return file
}

func (l *accountLife) run(s *site, exitCode int, args ...string) {
	l.t.Helper()
	if out, errs, code := s.ctlWithStderr(args...); code != exitCode {
		l.t.Fatalf("%v exits with %d: %s%s", args, code, out, errs)
	}
}

func (l *accountLife) change(verb string, flags ...string) {
	l.t.Helper()
	l.run(l.hq, 0, append([]string{"pull-account", verb, l.robot.Name}, flags...)...)
}

// setUp runs "harbor setup" at a site. Without a secret it does not name the account.
func (l *accountLife) setUp(s *site, secret string, exitCode int) {
	l.t.Helper()
	h, address := l.a, l.a.addr
	if s == l.gd {
		h, address = l.b, l.up.addr
	}
	args := []string{"harbor", "setup", "--url", "http://" + address, "--username", h.user,
		"--password-file", l.file(h.secret), "--config", l.file(s.config())}
	if secret != "" {
		args = append(args, "--pull-account", l.robot.Name, "--pull-secret-file", l.file(secret))
	}
	l.run(s, exitCode, args...)
}

// requireWrong checks that exactly some sites answer wrongly, and waits until status names exactly these.
func (l *accountLife) requireWrong(sites ...string) {
	l.t.Helper()
	for site, h := range map[string]*realHarbor{"hq-a": l.a, "gd-a": l.b} {
		isWrong := false
		for secret, valid := range l.secrets {
			for ref, allowed := range l.refs {
				pulls := h.pull(ref, &authn.Basic{Username: l.robot.Name, Password: secret}) == nil
				isWrong = isWrong || pulls != (valid && allowed)
			}
		}
		if isWrong != slices.Contains(sites, site) {
			l.t.Fatalf("%s answers wrongly: %v; that is expected of %v", site, isWrong, sites)
		}
	}
	eventually(l.t, fmt.Sprint("status names ", sites), func() error {
		var status view.Status
		out, _ := l.hq.ctl("status", "-o", "json")
		if err := json.Unmarshal(out, &status); err != nil {
			return err
		}
		var named []string
		for _, p := range status.Problems {
			if p.Cause == cause.RobotDiffers {
				named = append(named, p.Subject.Site)
			}
		}
		slices.Sort(named)
		if !slices.Equal(named, sites) {
			return fmt.Errorf("it has %+v", status.Problems)
		}
		return nil
	})
}
