package episodes

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
)

var evening = time.Date(2026, 11, 24, 20, 0, 0, 0, time.UTC)

// treeOf returns a province and its city. Each is ok, off or unheard, or has conditions such as "quota+clock". With the
// prefix "old:", its agent reports only one of them.
func treeOf(province, city string) *adminv1.TreeResponse {
	t := &adminv1.TreeResponse{}
	for _, x := range [][3]string{{"hq", "hq", "ok"}, {"hq/p", "p", province}, {"hq/p/c", "c", city}} {
		state := map[string]string{"ok": "synced", "off": "unreachable", "unheard": "unknown"}[x[2]]
		causes, isOld := strings.CutPrefix(x[2], "old:")
		m := &adminv1.TreeMember{Site: x[1], State: state, AllTroubles: !isOld}
		if state == "" {
			for cause := range strings.SplitSeq(causes, "+") {
				m.OtherTroubles = append(m.OtherTroubles, &treev1.Trouble{Cause: cause})
			}
			m.State, m.Trouble, m.OtherTroubles = "degraded", m.OtherTroubles[0], m.OtherTroubles[1:]
		}
		if x[2] != "forgotten" {
			t.Groups = append(t.Groups, &adminv1.TreeGroup{Group: x[0], State: m.State, Members: []*adminv1.TreeMember{m}})
		}
	}
	return t
}

func problemsOf(t *adminv1.TreeResponse) []problem.Problem {
	return problem.List(problem.Facts{Tree: t})
}

// follow follows steps such as "60 ok quota", which are seconds and two states. It calls looked after each second.
func follow(script string, looked func(*journal, time.Time)) *journal {
	now := evening
	j := newJournal("hq", nil, now)
	for step := range strings.SplitSeq("100 ok ok, "+script, ", ") {
		var seconds int
		var province, city string
		switch step {
		case "election":
			j = newJournal("hq", j.all(), now)
		case "clock back":
			now = now.Add(-time.Hour)
		default:
			_, _ = fmt.Sscan(step, &seconds, &province, &city)
		}
		for t := treeOf(province, city); seconds > 0; seconds-- {
			j.update(t, problemsOf(t), now)
			looked(j, now)
			now = now.Add(time.Second)
		}
	}
	return j
}

// play follows a script, and returns the episodes with their seconds.
func play(script string) string {
	j := follow(script, func(*journal, time.Time) {})
	var out []string
	for _, e := range slices.DeleteFunc(j.all(), isPrehistory) {
		text := fmt.Sprintf("%s %s x%d %d-", e.GetSite(), e.GetCause(), e.GetCount(), e.GetStart().GetSeconds()-evening.Unix())
		if e.GetEnd() != nil {
			text += fmt.Sprint(e.GetEnd().GetSeconds() - evening.Unix())
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

func TestJournal(t *testing.T) {
	for name, c := range map[string][2]string{
		"a restart":           {"5 ok off, 60 ok ok", ""},
		"short breaks":        {"2 ok off, 8 ok ok, 2 ok off, 8 ok ok, 2 ok off, 8 ok ok", "c unreachable x3 100-122"},
		"late reports":        {strings.Repeat("2 ok off, 1 ok no-parent, 7 ok ok, ", 3) + "1 ok ok", "c unreachable x3 100-122"},
		"two outages":         {"50 ok off, 850 ok ok, 50 ok off", "c unreachable x1 100-150, c unreachable x1 1000-"},
		"a city reconnects":   {"100 off off, 40 ok off, 60 ok ok", "p unreachable x1 100-200"},
		"a city stays away":   {"100 off off, 100 ok off", "p unreachable x1 100-200, c unreachable x1 199-"},
		"a hidden problem":    {"50 ok quota, 50 off off, 20 ok ok, 80 ok quota, 9 ok ok", "c quota x1 100-300, p unreachable x1 150-200"},
		"two conditions":      {"50 ok quota, 50 ok clock+quota, 50 ok clock, 9 ok ok", "c quota x1 100-200, c clock x1 150-250"},
		"an older site":       {"50 ok old:quota, 50 ok old:clock, 9 ok ok", "c quota x1 100-200, c clock x1 150-200"},
		"a hidden outage":     {"50 ok off, 50 off off, 100 ok off", "c unreachable x1 100-, p unreachable x1 150-200"},
		"a new leader":        {"50 ok quota, election, 20 unheard unheard, 20 off off, 60 ok quota", "c quota x1 100-"},
		"lost in an election": {"election, 20 unheard unheard, 60 off off", "p unreachable x1 100-"},
		"a forgotten group":   {"50 ok off, 1 ok forgotten", "c unreachable x1 100-150"},
		"a clock goes back":   {"50 ok quota, clock back, 60 ok ok", "c quota x1 100-100"},
	} {
		if got := play(c[0]); got != c[1] {
			t.Errorf("%s: got %q, want %q", name, got, c[1])
		}
	}
}

// A group that has reached the new leader between two looks needs no time to reconnect.
func TestJournal_ShortContact(t *testing.T) {
	j, before, after := newJournal("hq", nil, evening), treeOf("unheard", "unheard"), treeOf("off", "off")
	after.Groups[1].Members[0].LastContact = timestamppb.New(evening.Add(time.Second))
	j.update(before, problemsOf(before), evening)
	if news := j.update(after, problemsOf(after), evening.Add(notableAfter)); len(news) != 1 {
		t.Errorf("the news are %v", news)
	}
}

// A group has its prehistory from when it joins until it is forgotten, also under a new leader.
func TestJournal_Origins(t *testing.T) {
	var stored []*episode
	for hour, step := range [][2]string{
		{"forgotten", "hq 20, hq/p 20"},
		{"ok", "hq 20, hq/p 20, hq/p/c 21"},
		{"off", "hq 20, hq/p 20, hq/p/c 21"},
		{"forgotten", "hq 20, hq/p 20"},
	} {
		now := evening.Add(time.Duration(hour) * time.Hour)
		j := newJournal("hq", stored, now)
		j.update(treeOf("ok", step[0]), nil, now)
		stored = j.all()
		var got []string
		for _, e := range stored {
			got = append(got, fmt.Sprint(e.GetGroup(), " ", e.GetEnd().AsTime().Hour()))
		}
		if strings.Join(got, ", ") != step[1] {
			t.Errorf("after %d hours the origins are %q, want %q", hour, got, step[1])
		}
	}
}

func TestTrim(t *testing.T) {
	j := newJournal("hq", nil, evening)
	j.notePrehistories(treeOf("ok", "ok"), evening.Add(-2*Kept))
	add := func(group string, ago time.Duration) *episode {
		at := timestamppb.New(evening.Add(-ago))
		e := &episode{Group: group, Summary: strings.Repeat("x", maxSummaryBytes), Start: at, End: at}
		if group == "open" {
			e.End = nil
		}
		j.put(e)
		return e
	}
	kept := map[*episode]bool{
		j.all()[0]: true, add("old", Kept+time.Hour): false, add("open", Kept+time.Hour): true, add("quiet", Kept-time.Hour): true,
		add("noisy", 2*time.Hour): false,
	}
	for range 10_000 {
		add("noisy", time.Hour)
	}
	kept[add("noisy", 0)] = true
	clear(j.unsaved)
	j.trim(evening)
	for e, want := range kept {
		if got := j.episodes[e.GetNumber()] != nil; got != want {
			t.Errorf("episode %d of %q is kept: %v", e.GetNumber(), e.GetGroup(), got)
		}
	}
	if note, _ := j.nextBatch(); j.sizeBytes > trimBytes || len(note.GetDrop()) != maxBatch {
		t.Errorf("%d bytes stay, and the first batch drops %d episodes", j.sizeBytes, len(note.GetDrop()))
	}
}

// TestJournal_AllowedOutage: an outage is announced when it begins, and again when it is no longer allowed.
func TestJournal_AllowedOutage(t *testing.T) {
	j := follow("1 ok ok", func(*journal, time.Time) {})
	now := j.updatedAt
	tree := treeOf("ok", "off")

	var announced []bool
	for _, until := range []*timestamppb.Timestamp{timestamppb.New(now.Add(time.Hour)), nil} {
		tree.Groups[2].MayBeOfflineUntil = until
		for range 100 {
			now = now.Add(time.Second)
			for _, e := range j.update(tree, problemsOf(tree), now) {
				announced = append(announced, isAllowedOutage(e))
			}
		}
	}
	if !slices.Equal(announced, []bool{true, false}) {
		t.Errorf("the announced outages were allowed: %v", announced)
	}
}
