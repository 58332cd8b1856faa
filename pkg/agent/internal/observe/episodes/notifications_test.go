package episodes

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
)

func TestNotifications(t *testing.T) {
	for name, c := range map[string]struct{ script, want string }{
		"a reboot":                  {"170 ok off, 900 ok ok", ""},
		"a dead city":               {"900 ok off, 900 ok ok", "280 c unreachable, 1060 c ended x1"},
		"a dead province":           {"900 off off, 40 ok off, 900 ok ok", "280 p unreachable, 1060 p ended x1"},
		"a reboot after the repair": {"900 ok off, 100 ok ok, 30 ok off, 900 ok ok", "280 c unreachable, 1060 c ended x1"},
		"new leaders": {"100 ok off, election, 400 ok off, election, 400 ok off, 30 ok ok, election, 90 ok ok, election, 900 ok ok",
			"280 c unreachable, 1060 c ended x1"},
		"an older site omits a cause": {"300 ok old:quota, 300 ok old:registry-down, 300 ok old:quota, 900 ok ok",
			"280 c quota, 580 c registry-down, 1060 c ended x1, 1060 c ended x1"},
		"two conditions": {"300 ok quota, 300 ok registry-down+quota, 300 ok quota, 900 ok ok",
			"280 c quota, 580 c registry-down, 760 c ended x1, 1060 c ended x1"},
		"silence is no end":   {"300 ok quota, 900 off off", "280 c quota, 580 p unreachable"},
		"silence is no proof": {"60 ok quota, 900 off off", "340 p unreachable"},
		"a link flaps fast":   {strings.Repeat("20 ok off, 80 ok ok, ", 50) + "3000 ok ok", "1000 c unreachable, 6820 c ended x50"},
		"a link flaps slowly": {strings.Repeat("300 ok off, 700 ok ok, ", 20) + "3000 ok ok",
			"280 c unreachable, 460 c ended x1, 1280 c unreachable, 1700 c ended x1, 2280 c unreachable, 21200 c ended x18"},
	} {
		var got []string
		follow(c.script, func(j *journal, now time.Time) {
			for _, n := range j.takeNotifications(now, func(notify.Problem) bool { return true }) {
				what := n.Cause
				if n.End != nil {
					what = fmt.Sprint("ended x", n.Count)
				}
				got = append(got, fmt.Sprint(now.Unix()-evening.Unix(), " ", n.Subject.Site, " ", what))
			}
		})
		if got := strings.Join(got, ", "); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestNotifications_TargetAddedLater(t *testing.T) {
	j := follow("900 ok off", func(j *journal, now time.Time) {
		j.takeNotifications(now, func(notify.Problem) bool { return false })
	})
	if news := j.takeNotifications(j.updatedAt, func(notify.Problem) bool { return true }); len(news) != 1 {
		t.Errorf("the new target gets %v, want the city", news)
	}
}

func TestNotifications_AWarningComesTrue(t *testing.T) {
	j, now := newJournal("hq", nil, evening), evening
	var got []string
	for _, severity := range []problem.Severity{problem.Warning, problem.Error} {
		for range 10 {
			now = now.Add(time.Minute)
			j.update(treeOf("ok", "ok"), []problem.Problem{{Cause: "account-expires", Severity: severity}}, now)
			for _, n := range j.takeNotifications(now, func(notify.Problem) bool { return true }) {
				got = append(got, n.Severity)
			}
		}
	}
	if strings.Join(got, " ") != "warning error" {
		t.Errorf("people got %q", got)
	}
}
