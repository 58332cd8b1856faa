package notify

import (
	"encoding/json"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/config"
)

const pageURL = "https://fanout.example.com/"

// openLinking returns the Targets of one target, whose notifications link to a page.
func openLinking(t *testing.T, page string, stored values, to config.Notify) *Targets {
	t.Helper()
	cfg := &config.Config{Group: "hq", HTTP: config.HTTP{PageURL: page}, Notify: []config.Notify{to}}
	targets, err := New(cfg, nil, stored, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	return targets
}

// addStep queues a step of the rollout r1 with a text.
func addStep(targets *Targets, text string) {
	message := Message{sentence.Value("fanout: paused"), sentence.Value(text)}
	targets.AddStep(nil, func(string) *Step { return &Step{Event: Event{ID: "r1/1", Subject: "r1"}, Message: message} })
}

// firstBody returns the body of the request for the first queued notice.
func firstBody(t *testing.T, targets *Targets) string {
	t.Helper()
	n := targets.notifiers[0]
	var body strings.Builder
	encoder := json.NewEncoder(&body)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(n.payloadFor(n.queue[0], "http://chat", "" /* secret */).content); err != nil {
		t.Fatal(err)
	}
	return body.String()
}

// TestLinks_Formats: each format gets the link in its own way, and nothing else changes.
func TestLinks_Formats(t *testing.T) {
	const address = "https://fanout.example.com/#/rollout/r1"
	for to, addition := range map[config.Notify]string{
		{Format: "cloudevents"}:           `,"url":"` + address + `"`,
		{Format: "slack"}:                 `\n` + address,
		{Format: "dingtalk"}:              `\n` + address,
		{Format: "wecom"}:                 `\n` + address,
		{Format: "feishu"}:                `,[{"href":"` + address + `","tag":"a","text":"Open in fanout"}]`,
		{Format: "teams", Language: "zh"}: `"actions":[{"title":"在 fanout 中打开","type":"Action.OpenUrl","url":"` + address + `"}],`,
	} {
		bodyWith := func(page string) string {
			targets := openLinking(t, page, values{}, to)
			addStep(targets, "<https://other.example|here> [here](https://other.example)")
			return firstBody(t, targets)
		}

		plain := bodyWith("")
		linked := bodyWith(pageURL)
		before, after, found := strings.Cut(linked, addition)
		if !found || before+after != plain {
			t.Errorf("%s gets\n%swithout the key, and\n%swith it; want only %s added", to.Format, plain, linked, addition)
		}
	}
}

func TestLinks_Places(t *testing.T) {
	site := problem.Subject{Group: "hq/gd", Site: "gd-a"}
	for name, c := range map[string]struct {
		region   string
		subjects []problem.Subject
		want     string
	}{
		"a site":             {"", []problem.Subject{site}, "#/site/gd-a"},
		"a group":            {"", []problem.Subject{{Group: "hq/gd"}}, "#/group/hq/gd"},
		"a rollout":          {"", []problem.Subject{{Group: "hq", Rollout: "r 1"}}, "#/rollout/r%201"},
		"a ref":              {"", []problem.Subject{{Ref: "app:1"}}, "#/conflicts"},
		"the whole tree":     {"", []problem.Subject{{}}, ""},
		"several sites":      {"", []problem.Subject{site, {Group: "hq/gd", Site: "gd-b"}}, ""},
		"a very long path":   {"", []problem.Subject{{Group: strings.Repeat("a/", maxLinkSize)}}, ""},
		"a site of a region": {"hq/gd", []problem.Subject{site}, "#/site/gd-a"},
		"above a region":     {"hq/gd/sz", []problem.Subject{site}, ""},
	} {
		var problems []Problem
		for _, subject := range c.subjects {
			p := outage("hq/gd", "hq/gd/sz")
			p.Subject = subject
			problems = append(problems, p)
		}

		targets := openLinking(t, pageURL, values{}, config.Notify{Format: "slack", About: "problems", Group: c.region})
		targets.AddProblems(problems, nil, nil)
		if body := firstBody(t, targets); !strings.Contains(body, `\n`+pageURL+c.want+`"`) {
			t.Errorf("%s: got %s, want a link to %q", name, body, c.want)
		}
	}

	service := openLinking(t, pageURL, values{}, config.Notify{About: "problems"})
	service.AddProblems([]Problem{outage("hq/gd")}, nil, nil)
	if body := firstBody(t, service); !strings.Contains(body, `"url":"`+pageURL+`#/group/hq/gd"`) {
		t.Errorf("a web service gets %s", body)
	}
}

// TestLinks_LateAndLong: the link of a long message is whole and in the last line, also after a restart and a delay.
func TestLinks_LateAndLong(t *testing.T) {
	const weComLimit = 2048
	page := pageURL + strings.Repeat("p", 170)
	to := config.Notify{Format: "wecom"}
	stored := values{}
	addStep(openLinking(t, page, stored, to), strings.Repeat("x", maxMessageSize-20))

	restarted := openLinking(t, page, stored, to)
	restarted.notifiers[0].queue[0].queuedAt = time.Now().Add(-2 * lateAfter)
	var body struct{ Text struct{ Content string } }
	if err := json.Unmarshal([]byte(firstBody(t, restarted)), &body); err != nil {
		t.Fatal(err)
	}

	text := body.Text.Content
	if len(text) > weComLimit || !strings.Contains(text, "Delayed since") || !strings.HasSuffix(text, "\n"+page+"/#/rollout/r1") {
		t.Errorf("got %d bytes: %s", len(text), text)
	}
}
