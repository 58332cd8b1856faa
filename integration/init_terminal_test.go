package integration

import (
	"fmt"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestInit_AtATerminal: somebody answers the questions, for a Harbor and for a distribution registry. Ctrl-C leaves
// nothing, and the password is never shown.
func TestInit_AtATerminal(t *testing.T) {
	t.Parallel()
	h := harbortest.New(harbortest.Config{})
	harbor := httptest.NewServer(h)
	t.Cleanup(func() { h.Close(); harbor.Close() })
	home := t.TempDir()
	m := &machine{t: t, host: fmt.Sprintf("127.%d.%d.1", 1+rand.IntN(250), 1+rand.IntN(250)), dir: t.TempDir()}
	asked := func(registry string) *typist {
		k := m.initAtTerminal(home)
		k.answer("Name of this site [", "hq-a\n")
		k.answer("Name of headquarters [hq]", "\n")
		k.answer("or embedded if the agent is to run one [embedded]", registry+"\n")
		return k
	}
	const password, account = "Its password", "Account of the agent there"
	const offer = "(yes or no) [yes]"

	k := asked(harbor.URL)
	k.answer(offer, "no\n")
	k.answer(account, h.Username()+"\n")
	k.waitNoEcho()
	seen, _ := k.answerAndWait(password, h.Password()+"\x03")
	for _, want := range []string{"Found a Harbor at " + harbor.URL, "exit 130", " echo "} {
		if !strings.Contains(seen, want) {
			t.Errorf("after Ctrl-C, no %q in:\n%s", want, seen)
		}
	}
	for _, dir := range []string{home, m.dir} {
		if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
			t.Errorf("Ctrl-C left %v, %v", left, err)
		}
	}

	k = asked(harbor.URL)
	k.answer(offer, "no\n")
	k.answer(account, h.Username()+"\n")
	k.waitNoEcho()
	seen, _ = k.answerAndWait(password, h.Password()+"\n")
	if !strings.Contains(seen, "exit 0") || strings.Contains(seen, h.Password()) || !strings.Contains(seen, "fanoutctl token create --group hq/NAME") {
		t.Errorf("a Harbor:\n%s", seen)
	}
	if _, err := m.run(home, "fanoutd", "--config", filepath.Join(m.dir, "etc", "fanoutd.yaml"), "--check"); err != nil {
		t.Error(err)
	}

	m.dir = t.TempDir()
	r := startRegistry(t, m.host+":5000", "127.0.0.1:1", true)
	eventually(t, "the registry answers", func() error { return checkRegistryAnswers(r.Listen) })
	k = m.initAtTerminal(home)
	k.answer("Name of this site [", "hq-b\n")
	k.answer("Name of headquarters [hq]", "\n")
	seen, _ = k.answerAndWait("or embedded if the agent is to run one [embedded]", r.Listen+"\n") // it needs no login
	if !strings.Contains(seen, "exit 0") || !strings.Contains(seen, "Found an OCI registry at http://"+r.Listen) {
		t.Errorf("a distribution registry:\n%s", seen)
	}
	m.agent("--config", filepath.Join(m.dir, "etc", "fanoutd.yaml"))
	eventually(t, "the agent runs with that registry", func() error {
		out, err := m.run(home, "fanoutctl", "tree")
		if err == nil {
			err = checkContains(out, "1 synced")
		}
		return err
	})
}
