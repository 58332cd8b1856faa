package web_test

import (
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/storedtext"
	"github.com/fanout-io/fanout/pkg/view"
)

// TestChinese_ByID: the page translates a reason by its ID, whatever its English is. It parses only what has no ID.
func TestChinese_ByID(t *testing.T) {
	t.Parallel()
	page := newScript(t)
	const known = "the registry does not answer"
	for name, c := range map[string]struct {
		reason *sentence.Sentence
		text   string // of the field, if an agent on the way has changed it
		want   string
	}{
		"reworded":      {reason: sentence.New("quota", "project %s is full", "team"), want: "项目 team 的配额已用完"},
		"nested":        {reason: sentence.Colon("app:1", sentence.New("wait-permit", "in a queue")), want: "app:1：正在排队，先获取其他镜像"},
		"a name":        {reason: sentence.New("unreachable", "%s is away", "paused"), want: "paused 失联"},
		"a state":       {reason: sentence.New("last-known", "it was %s", sentence.State("held")), want: "最后已知状态：待生效"},
		"users' braces": {reason: sentence.New("freeze-by", "%s %s %s", "hq", "{0} $&", "noon"), want: "由 {0} $& 设置"},
		"an older site": {reason: sentence.Colon("sz", sentence.Quote(known)), want: "sz：镜像仓库无响应"},
		"an error":      {reason: sentence.Colon("sz", sentence.Quote("it has a bad day")), want: "sz：“it has a bad day”"},
		"a newer agent": {reason: sentence.Colon("sz", sentence.New("not-invented-yet", known)), want: "sz：镜像仓库无响应"},
		"changed":       {reason: sentence.New("wait-permit", "in a queue"), text: known, want: "镜像仓库无响应"},
	} {
		at := &adminv1.SiteRef{}
		at.Reason, at.ReasonSentence = sentence.Fields(c.reason)
		if c.text != "" {
			at.Reason = c.text
		}
		got := page.call(`(x) => [require("sentences.js").reasonOf(x)]`, view.SitesOf([]*adminv1.SiteRef{at})[0])
		if len(got) != 1 || !strings.Contains(got[0], c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// TestChinese_EachID: no Chinese text has English words.
func TestChinese_EachID(t *testing.T) {
	t.Parallel()
	texts := newScript(t).call(`() => Object.keys(require("translations.js").translations).map((id) =>
		require("sentences.js").reasonOf({ reason: "it has a bad day", sentences: { reason: { id, args: ["0", "1", "2", "3"] } } }))`)
	checkChinese(t, "translations.js", texts)
	if len(texts) < 300 {
		t.Errorf("there are only %d texts", len(texts))
	}
}

// TestChinese_StoredReason: a reason with an ID is translated within the words that the catalog puts around it.
func TestChinese_StoredReason(t *testing.T) {
	t.Parallel()
	reason := storedtext.New("registry-down", "the registry of %s is down or read-only", "hq-b")
	step := storedtext.New("waited-no-more", "%s: waited for no more: %s", "hq", reason)
	rollout := view.RolloutOf(&catalogv1.Rollout{
		Waves:  []*catalogv1.RolloutWave{{Name: "all"}},
		Groups: []*catalogv1.RolloutGroup{{Group: "hq", Phase: "offline", Reason: reason.Text, Why: reason}},
		Steps:  []*catalogv1.RolloutStep{{Text: step.Text, What: step}},
	}, nil, nil)
	event := &adminv1.EventsResponse{}
	event.Message, event.MessageSentence = sentence.Fields(sentence.Stored(step.Text, step))

	for key, doc := range map[string]any{"reason": rollout.Waves[0].Groups[0], "text": rollout.Steps[0], "message": view.EventOf(event)} {
		got := newScript(t).call(`(x) => [require("sentences.js").textOf(x, "`+key+`")]`, doc)
		if len(got) != 1 || !strings.Contains(got[0], "hq-b 的镜像仓库已停止") || strings.Contains(got[0], "“") {
			t.Errorf("%s: %q", key, got)
		}
	}
}
