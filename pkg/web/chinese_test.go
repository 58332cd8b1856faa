package web_test

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dop251/goja"

	"github.com/fanout-io/fanout/pkg/web"
)

// script runs the modules of the page without a browser, in Chinese.
type script struct {
	t       *testing.T
	vm      *goja.Runtime
	modules map[string]*goja.Object
}

func newScript(t *testing.T) *script {
	t.Helper()
	s := &script{t, goja.New(), map[string]*goja.Object{}}
	if err := s.vm.Set("require", s.module); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile("testdata/page.js")
	if err != nil {
		t.Fatal(err)
	}
	s.run(string(b) + `require("words.js").speak("zh");`)
	return s
}

var (
	imports = regexp.MustCompile(`(?m)^import \{(.+)\} from "\./(.+)";$`)
	exports = regexp.MustCompile(`(?m)^export (const|function|class) (\w+)`)
)

// module returns what a file of the page exports. The interpreter has no modules of its own, so each becomes a function.
func (s *script) module(name string) *goja.Object {
	if m := s.modules[name]; m != nil {
		return m
	}
	exported, err := s.vm.RunProgram(s.compile(name))
	if err != nil {
		s.t.Fatal(err)
	}
	s.modules[name] = exported.ToObject(s.vm)
	return s.modules[name]
}

// programs has the compiled modules by name. All interpreters share them.
var programs sync.Map

func (s *script) compile(name string) *goja.Program {
	if program, ok := programs.Load(name); ok {
		return program.(*goja.Program)
	}
	b, err := os.ReadFile(filepath.Join("assets", name))
	if err != nil {
		s.t.Fatal(err)
	}
	text, names := imports.ReplaceAllString(string(b), `const {$1} = require("$2");`), []string{}
	for _, m := range exports.FindAllStringSubmatch(text, -1) {
		names = append(names, m[2])
	}
	text = regexp.MustCompile(`(?m)^export (\{.+\};$)?`).ReplaceAllString(text, "")
	program, err := goja.Compile(name, "(() => {"+text+"\nreturn {"+strings.Join(names, ", ")+"}; })()", false)
	if err != nil {
		s.t.Fatal(err)
	}
	programs.Store(name, program)
	return program
}

func (s *script) run(text string) goja.Value {
	s.t.Helper()
	v, err := s.vm.RunString(text)
	if err != nil {
		s.t.Fatal(err)
	}
	return v
}

// call calls a function of a script with documents, and returns the texts that people read.
func (s *script) call(function string, documents ...any) (texts []string) {
	s.t.Helper()
	args := make([]string, len(documents))
	for i, doc := range documents {
		b, err := json.Marshal(doc)
		if err != nil {
			s.t.Fatal(err)
		}
		args[i] = string(b)
	}
	if err := s.vm.ExportTo(s.run("("+function+")("+strings.Join(args, ", ")+")"), &texts); err != nil {
		s.t.Fatal(err)
	}
	return texts
}

// others are the words of registries, of people and of tests in the stored answers. The page quotes them.
var others = []string{
	"Failed to process request due to 'app:1' configured as immutable", "the resource is being changed",
	"current image with 2 vulnerabilities", "no signatures found", "it did not finish within 1m0s",
	"Go back to an earlier version", "Damaged files", // sections of the manual
	"the fair", "page 7 already freed", "it is stale", "it says why", "add it", "give it", "look above", "start it", "look at it",
}

var (
	quotations = regexp.MustCompile(`“([^”]*)”`)
	commands   = regexp.MustCompile(`fanoutctl( [a-z][a-z-]*){1,2}|fanoutd join|--keep DIGEST|--rate RATE --for 2h|--url \S+|\S*/\S+:\S+|--plan \w+|RAFT-ADDRESS|skopeo copy --format \w+|or vector\(0\)`)
	english    = regexp.MustCompile(`[A-Za-z']{2,}[,;]? [A-Za-z']{2,}[^\p{Han}]*`)
)

// checkChinese reports English words in texts that people read, except for names, commands and quotations.
func checkChinese(t *testing.T, what string, texts []string) {
	t.Helper()
	for _, text := range texts {
		for _, m := range quotations.FindAllStringSubmatch(text, -1) {
			if english.MatchString(m[1]) && !slices.Contains(others, m[1]) {
				t.Errorf("%s: %q is quoted; give it a Chinese text in pkg/web/assets, or add it to others if another program says it", what, m[1])
			}
		}
		if found := english.FindString(commands.ReplaceAllString(quotations.ReplaceAllString(text, ""), "")); found != "" {
			t.Errorf("%s: %q is English in %q", what, found, text)
		}
	}
}

// TestChinese: the Chinese page says each answer that the tests of the agent have stored in Chinese.
func TestChinese(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	answers := 0
	for _, dir := range []string{"../agent/testdata/why", "../agent/internal/observe/diagnose/testdata/why"} {
		files, err := filepath.Glob(dir + "/*.txt")
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			texts := s.call(`(doc) => show((live) => require("pages-why.js").whyPage(live, doc.site, doc.ref), { ["why:" + doc.site + " " + doc.ref]: { why: doc } })`, storedAnswer(t, file))
			checkChinese(t, file, texts)
			answers++
		}
	}
	advice := stored(t, "../agent/internal/model/causes/testdata/advice.txt", `(?m)^    ([a-z-]+): (.*)\n    to do: (.*)$`)
	for _, m := range advice {
		checkChinese(t, m[1], s.call(`(x) => { const el = document.createElement("p"); el.append(...require("pages-why.js").because(x).filter(Boolean)); return texts(el); }`, map[string]string{"cause": m[1], "summary": m[2], "mend": m[3]}))
	}
	rollouts := 0
	for _, pattern := range []string{`(?m)^>   \. \S+ \S+: (.*)$`, `(?m)^>   \S+ [a-z-]+ \(((?:[^()]|\([^()]*\))+)\); `} {
		files, err := filepath.Glob("../catalog/testdata/*.txt")
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			// These scenarios run at a level at which each text has an ID. The page needs no English pattern for them.
			if len(stored(t, file, `(?m)^hq level 12$`)) > 0 {
				continue
			}
			for _, m := range stored(t, file, pattern) {
				checkChinese(t, file, s.call(`(text) => [require("sentences.js").said(text)]`, m[1]))
				rollouts++
			}
		}
	}
	if answers < 80 || len(advice) < 100 || rollouts < 100 {
		t.Errorf("only %d answers, %d pieces of advice and %d texts of rollouts are found", answers, len(advice), rollouts)
	}
}

// TestChinese_LastKnown: a site that does not answer keeps what it said last, which may have several parts.
func TestChinese_LastKnown(t *testing.T) {
	t.Parallel()
	const text = "the site does not answer; last known: held, it has not been promoted yet, or it was rolled back; its content is there"
	got := newScript(t).call(`(text) => [require("sentences.js").said(text)]`, text)
	if checkChinese(t, text, got); !strings.Contains(got[0], "最后已知状态：") || strings.Contains(got[0], "“") {
		t.Error(got[0])
	}
}

// TestChinese_Again: the page has the commands that bring a release to further groups, with all that belongs to them.
func TestChinese_Again(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	const promote = "run fanoutctl promote prod/web:live prod/api:live@sha256:1f"
	for text, part := range map[string]string{
		promote + " --plan canary": "运行 fanoutctl promote prod/web:live prod/api:live@sha256:1f --plan canary",
		promote + " --plan FILE, with the file of plan canary, or run fanoutctl rollout rollback r1":                      "该计划的文件：canary，或运行 fanoutctl rollout rollback r1",
		"add the group to a wave of the plan, then " + promote:                                                            "某个批次，然后运行 fanoutctl promote",
		"add the group to a wave of the plan, then run fanoutctl release apply -f FILE --again, with the file of shop v2": "该版本的定义文件：shop v2",
		"promote prod/web:live again, with the plan and the other refs that fanoutctl rollout show r1 lists":              "重新上线 prod/web:live",
		"push a fixed image and promote that, or run fanoutctl rollout rollback r1":                                       "推送修复后的镜像",
	} {
		got := s.call(`(text) => [require("sentences.js").said(text)]`, text)
		if checkChinese(t, text, got); !strings.Contains(got[0], part) {
			t.Errorf("%s: %s", text, got[0])
		}
	}
}

// TestChinese_Everywhere: each page translates each text of an agent, wherever it shows it.
func TestChinese_Everywhere(t *testing.T) {
	t.Parallel()
	s, srv := newScript(t), serve(t, web.Config{Fabric: troubled()})
	const english, chinese = "the registry does not answer", "镜像仓库无响应"
	for page, feeds := range map[string][]string{
		`require("pages-tree.js").treePage(live)`:                           {"tree", "rollouts", "problems"},
		`require("pages-tree.js").groupPage(live, "hq/province-04")`:        {"tree"},
		`require("pages-tree.js").sitePage(live, "c04-05")`:                 {"tree", "pending:c04-05"},
		`require("pages-ref.js").refPage(live, "shop/web:2.4.1")`:           {"tree", "where:shop/web:2.4.1"},
		`require("pages-why.js").whyPage(live, "c04-05", "shop/web:2.4.1")`: {"tree", "why:c04-05 shop/web:2.4.1"},
		`require("pages-rollouts.js").rolloutsPage(live)`:                   {"tree", "rollouts"},
		`require("pages-rollouts.js").rolloutPage(live, "waits")`:           {"tree", "rollout:waits"},
		`require("pages-lists.js").conflictsPage(live)`:                     {"tree", "conflicts"},
		`require("pages-lists.js").eventsPage(live, () => ({}))`:            {"tree", "events"},
	} {
		parts, failed := map[string]map[string]any{}, map[string]any{}
		for _, feed := range feeds {
			parts[feed] = map[string]any{}
			w := watch(t, srv, "feed="+url.QueryEscape(feed))
			for len(parts[feed]) == 0 || feed == "events" && len(parts[feed]) < 2 {
				for key, b := range w.next().Set {
					var part any
					if err := json.Unmarshal(b, &part); err != nil {
						t.Fatal(err)
					}
					parts[feed][key] = said(part, english, feed == "events")
				}
			}
			w.stop()
			failed[feed] = map[string]any{"!": map[string]string{"code": "Unavailable", "message": english}}
		}
		failed["tree"] = parts["tree"]
		for what, feeds := range map[string]any{"its documents": parts, "an error": failed} {
			text := strings.Join(s.call("(feeds) => show((live) => "+page+", feeds)", feeds), "\n")
			if strings.Contains(text, english) || !strings.Contains(text, chinese) {
				t.Errorf("%s shows %s without a translation:\n%s", page, what, text)
			}
		}
	}
}

// said returns a document in which agents say the same everywhere. The reason of an event is a name.
func said(doc any, text string, event bool) any {
	switch doc := doc.(type) {
	case map[string]any:
		for key, value := range doc {
			_, isText := value.(string)
			if isText && value != "" && slices.Contains([]string{"answer", "away", "detail", "link", "mend", "message", "reason", "summary", "text"}, key) && (key != "reason" || !event) {
				doc[key] = text
			} else if key == "notes" {
				doc[key] = []string{text}
			} else {
				doc[key] = said(value, text, event)
			}
		}
	case []any:
		for i := range doc {
			doc[i] = said(doc[i], text, event)
		}
	}
	return doc
}

// stored returns the parts of a file that match a pattern.
func stored(t *testing.T, file, pattern string) [][]string {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return regexp.MustCompile(pattern).FindAllStringSubmatch(string(b), -1)
}

// storedAnswer returns the document of an answer that agenttest.WhyText wrote.
func storedAnswer(t *testing.T, file string) map[string]any {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	hops, notes := []map[string]any{}, []string{}
	doc := map[string]any{"ref": "team/app:1", "site": "sz-a", "state": "failed"}
	for line := range strings.Lines(strings.ReplaceAll(string(b), "again soon", "again in 40s")) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), ":")
		value = strings.TrimSpace(value)
		at := doc
		if len(hops) > 0 {
			at = hops[len(hops)-1]
		}
		switch key {
		case "answer", "mend", "reason":
			at[key] = value
		case "cause":
			doc["cause"], doc["exactCause"], _ = strings.Cut(value, ", exactly ")
		case "hop":
			hop := map[string]any{"revision": 1, "want": 1, "live": strings.HasSuffix(value, "true")}
			var group, site, state string
			if _, err := fmt.Sscanf(strings.ReplaceAll(value, "  ", " - "), "%s %s %s", &group, &site, &state); err != nil {
				t.Fatalf("%s: %q: %v", file, line, err)
			}
			hop["group"], hop["site"], hop["state"] = group, site, strings.TrimSuffix(state, ",")
			hops = append(hops, hop)
		case "trouble":
			cause, summary, _ := strings.Cut(value, ": ")
			at["summary"] = summary
			at["cause"], at["exactCause"], _ = strings.Cut(cause, ", exactly ")
		case "registry":
		case "note":
			notes = append(notes, value)
		default:
			t.Fatalf("%s: %q is not known", file, line)
		}
	}
	doc["hops"], doc["notes"] = hops, notes
	return doc
}

// TestChinese_Quoted: what has no translation is quoted in a Chinese sentence, or replaced by what is known of it. A text
// that is not a sentence at all takes no long time, and changes nothing for others.
func TestChinese_Quoted(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	s.call(`(text) => [require("sentences.js").said(text)]`, strings.Repeat("a b: c, by d of e; (f) is g since ", 60)+"no route to host")
	for _, c := range []struct{ text, instead, want string }{
		{"paused by chen: the fair is open; resume on Monday", "", "由 chen 暂停：“the fair is open; resume on Monday”"},
		{"something new happened", "", "原文：“something new happened”"},
		{"shop/web:1: something new happened; next attempt at 14:02:11 UTC", "镜像本身有误", "shop/web:1：镜像本身有误；下次重试：" +
			time.Now().Truncate(24*time.Hour).Add(14*time.Hour+2*time.Minute+11*time.Second).Format(time.TimeOnly)},
		{"the registry rejects the request (it has a bad day)", "", "镜像仓库拒绝该请求（“it has a bad day”）"},
		{"put tag team/a:1: 10.0.0.1:443: no route to host", "", "设置标签 team/a:1：10.0.0.1:443：没有到该主机的路由"},
		{"the certificate of the registry has expired", "", "镜像仓库的证书已过期"},
		{"hq-a", "", "hq-a"},
	} {
		got := s.call(`(text, instead) => [require("sentences.js").said(text, instead)]`, c.text, c.instead)
		if len(got) != 1 || got[0] != c.want {
			t.Errorf("%q is said as %q, want %q", c.text, got, c.want)
		}
	}
}

// TestShadowMode: the pages say which sites are in shadow mode, and what was taken over there.
func TestShadowMode(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	group := func(path string, members ...map[string]any) map[string]any {
		return map[string]any{"group": path, "state": "synced", "answers": true, "labels": map[string]string{}, "members": members}
	}
	site := func(name, mode, rules string) map[string]any {
		return map[string]any{"site": name, "state": "synced", "mode": mode, "takenOver": rules}
	}
	feeds := map[string]any{"tree": map[string]any{"hq": group("hq", site("hq-a", "", ""), site("hq-b", "shadow", "")),
		"hq/gd": group("hq/gd", site("gd-a", "shadow", "to-gd"))}}
	for page, want := range map[string]string{
		`treePage(live)`:           "影子模式：hq-b",
		`groupPage(live, "hq/gd")`: "影子模式",
		`sitePage(live, "hq-b")`:   "影子模式：fanout 不改动该镜像仓库",
		`sitePage(live, "gd-a")`:   "影子模式：fanout 只改动从规则 to-gd 接管的仓库",
		`sitePage(live, "hq-a")`:   "",
	} {
		text := strings.Join(s.call(`(feeds) => show((live) => require("pages-tree.js").`+page+`, feeds)`, feeds), "\n")
		if !strings.Contains(text, want) || want == "" && strings.Contains(text, "影子模式") {
			t.Errorf("%s has no %q:\n%s", page, want, text)
		}
	}
}

// TestChinese_Command: what to do keeps its command, also one with an address.
func TestChinese_Command(t *testing.T) {
	const command = "fanoutctl harbor setup --url https://harbor.example.com:8443 --write"
	got := newScript(t).call(`(x) => [require("sentences.js").fixOf(x)]`, map[string]string{"cause": "account-missing",
		"mend": "as an administrator of Harbor, run at gd-a: " + command})
	if len(got) != 1 || !strings.Contains(got[0], command) {
		t.Errorf("%q", got)
	}
}

// TestRefPage_Accepted: a site in shadow mode that shows another image is listed, and not all sites have the image.
func TestRefPage_Accepted(t *testing.T) {
	got := strings.Join(newScript(t).call(`(sites) => { const el = document.createElement("p"); el.append(...require("pages-ref.js").notYet(sites, "app/web:1").filter(Boolean)); return texts(el); }`,
		[]map[string]any{{"site": "hq-a", "group": "hq", "state": "delivered"}, {"site": "gd-a", "group": "hq/gd", "state": "accepted"}}), "\n")
	if !strings.Contains(got, "gd-a") || strings.Contains(got, "所有站点都已有此镜像") {
		t.Errorf("%s", got)
	}
}

// TestSteering_SharedImage: the question before a rollback names an image that stays, since another rollout needs it.
func TestSteering_SharedImage(t *testing.T) {
	got := newScript(t).call(`(r) => require("steering.js").taken(r)`, map[string]any{"refs": []any{}, "sharedWith": map[string]string{"prod/cache:7.3": "r2"}})
	if len(got) != 1 || !strings.Contains(got[0], "r2") || !strings.Contains(got[0], "prod/cache:7.3") {
		t.Errorf("%q", got)
	}
}

// TestRefPage_Held: a new tag that waits for its wave is not called deleted.
func TestRefPage_Held(t *testing.T) {
	page := newScript(t)
	for held, deleted := range map[string]bool{"sha256:aa": false, "": true} {
		got := strings.Join(page.call(`(doc) => { const el = document.createElement("p"); el.append(...require("pages-ref.js").summary(doc, [])); return texts(el); }`,
			map[string]any{"ref": "app/web:1", "digest": "", "held": held, "revision": 1}), "\n")
		if strings.Contains(got, "已被删除") != deleted {
			t.Errorf("held %q: %s", held, got)
		}
	}
}

// TestRefPage_Saved: the page of a ref has the savings of each site, and their sum.
func TestRefPage_Saved(t *testing.T) {
	got := strings.Join(newScript(t).call(`(sites) => { const el = document.createElement("p"), page = require("pages-ref.js");
		el.append(...page.summary({ ref: "app/web:1", revision: 1 }, sites), ...page.notYet(sites, "app/web:1").filter(Boolean)); return texts(el); }`,
		[]map[string]any{
			{"site": "gd-a", "group": "hq/gd", "state": "held", "bytesReceived": 11 << 20, "bytesSaved": 40 << 20},
			{"site": "hn-a", "group": "hq/hn", "state": "delivered", "bytesSaved": 30 << 20},
		}), "\n")
	for _, want := range []string{"已接收", "11", "增量传输节省 40", "增量传输节省 70"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in:\n%s", want, got)
		}
	}
}
