package pull_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
)

type request = adminv1.ChangePullAccountRequest

// hash returns a text in the form of a bcrypt hash that ends with a name.
func hash(name string) []byte {
	return []byte("$2a$10$" + strings.Repeat(".", 53-len(name)) + name)
}

// headquarters stores changes as the catalog does.
type headquarters struct {
	t      *testing.T
	access *catalogv1.Access
	now    time.Time
}

func newHeadquarters(t *testing.T) *headquarters {
	return &headquarters{t: t, access: &catalogv1.Access{}, now: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}
}

func (h *headquarters) try(req *request) (changed bool, err error) {
	change, err := pull.Edit{Request: req, Actor: "alice", Now: h.now, Headquarters: "hq"}.Apply(pull.TableOf(h.access))
	if set := change.GetSetPullAccess(); set != nil {
		h.access.Pull, h.access.PullHashes = set.GetPull(), set.GetHashes()
	}
	if r := change.GetSetRevocation().GetRevocation(); r != nil {
		sameName := func(old *catalogv1.Revocation) bool { return old.GetId() == r.GetId() }
		h.access.Revocations = append(slices.DeleteFunc(h.access.Revocations, sameName), r)
	}
	return change != nil, err
}

// edit makes a change, and checks that it can be repeated.
func (h *headquarters) edit(req *request) {
	h.t.Helper()
	for _, want := range []bool{true, false} {
		if changed, err := h.try(req); err != nil || changed != want {
			h.t.Fatalf("%s %s: changed %t, want %t: %v", req.GetVerb(), req.GetName(), changed, want, err)
		}
	}
}

func (h *headquarters) create(name string, groups ...string) {
	h.t.Helper()
	h.edit(&request{Verb: pull.Create, Name: name, Groups: groups, Repositories: []string{"payroll/**"}, Hash: hash(name)})
}

// secretsAt returns the names of the hashes with which an access table lets somebody log in at a group.
func secretsAt(access *catalogv1.Access, group string) string {
	var names []string
	for _, a := range pull.TableOf(access).For(nil, group).Accounts {
		for _, h := range a.Hashes {
			names = append(names, h[strings.LastIndex(h, ".")+1:])
		}
	}
	return strings.Join(names, " ")
}

// TestEdit_Secrets goes through the life of an account, with a clock that goes forward, stands still, or goes back.
func TestEdit_Secrets(t *testing.T) {
	for _, tick := range []time.Duration{time.Hour, 0, -time.Hour} {
		h := newHeadquarters(t)
		h.create("nodes", "hq/**")
		backup := proto.CloneOf(h.access)
		for _, step := range []struct {
			req  *request
			want string
		}{
			{&request{Verb: pull.Rotate, Hash: hash("lost")}, "nodes lost"},
			{&request{Verb: pull.Abort}, "nodes"},
			{&request{Verb: pull.Rotate, Hash: hash("b")}, "nodes b"},
			{&request{Verb: pull.Finish}, "b"},
			{&request{Verb: pull.Update, Groups: []string{"hq/hn/**"}}, ""},
			{&request{Verb: pull.Update, Groups: []string{"hq/gd/**"}}, "b"},
			{&request{Verb: pull.Rotate, Hash: hash("c")}, "b c"},
			{&request{Verb: pull.Revoke}, ""},
			{&request{Verb: pull.Create, Hash: hash("d"), Groups: []string{"**"}, Repositories: []string{"**"}}, "d"},
		} {
			h.now, step.req.Name = h.now.Add(tick), "nodes"
			h.edit(step.req)
			if got := secretsAt(h.access, "hq/gd"); got != step.want {
				t.Errorf("clock %s, after %s: got %q, want %q", tick, step.req.GetVerb(), got, step.want)
			}
			backup.Revocations = h.access.GetRevocations()
			if got := secretsAt(backup, "hq/gd"); len(backup.Revocations) > 0 && got != "" {
				t.Errorf("clock %s, after %s: a restore brings back %q", tick, step.req.GetVerb(), got)
			}
		}
	}
}

func TestEdit_Refused(t *testing.T) {
	h := newHeadquarters(t)
	h.create("nodes", "hq/**")
	h.edit(&request{Verb: pull.Rotate, Name: "nodes", Hash: hash("b")})
	all := []string{"**"}
	for _, tt := range []struct {
		req  *request
		code codes.Code
		text string
	}{
		{&request{Verb: "delete", Name: "nodes"}, codes.InvalidArgument, "not a change"},
		{&request{Verb: pull.Revoke, Name: "a:b"}, codes.InvalidArgument, "not a name"},
		{&request{Verb: pull.Revoke, Name: "typo"}, codes.NotFound, "pull-account list"},
		{&request{Verb: pull.Create, Name: "new", Groups: all, Hash: hash("c")}, codes.InvalidArgument, "groups and repositories"},
		{&request{Verb: pull.Create, Name: "nodes", Groups: all, Repositories: all, Hash: hash("c")}, codes.AlreadyExists, "rotate"},
		{&request{Verb: pull.Rotate, Name: "nodes", Hash: hash("c")}, codes.FailedPrecondition, "--finish"},
		{&request{Verb: pull.Rotate, Name: "nodes", Hash: []byte("Secret123")}, codes.InvalidArgument, "not a bcrypt hash"},
		{&request{Verb: pull.Update, Name: "nodes", Groups: []string{"guangdong"}}, codes.InvalidArgument, "whole path"},
		{&request{Verb: pull.Update, Name: "nodes", Repositories: []string{"Payroll/**"}}, codes.InvalidArgument, "lower case"},
	} {
		changed, err := h.try(tt.req)
		if changed || status.Code(err) != tt.code || !strings.Contains(err.Error(), tt.text) || strings.Contains(err.Error(), "Secret123") {
			t.Errorf("%v: changed %t, %v", tt.req, changed, err)
		}
	}
}

// TestEdit_Bounded: each of 300 cities can have an account of its own, and the table does not grow without a limit.
func TestEdit_Bounded(t *testing.T) {
	h := newHeadquarters(t)
	for i := range 1000 {
		name := fmt.Sprintf("robot$shenzhen-%d", i)
		_, err := h.try(&request{Verb: pull.Create, Name: name, Hash: hash(fmt.Sprint(i)),
			Groups: []string{fmt.Sprintf("hq/guangdong/shenzhen-%d", i)}, Repositories: []string{"payroll/**"}})
		if err != nil {
			if i < 300 || !strings.Contains(err.Error(), "revoke some") {
				t.Errorf("account %d: %v", i, err)
			}
			for j := range 10 { // second secrets do not count
				h.edit(&request{Verb: pull.Rotate, Name: fmt.Sprintf("robot$shenzhen-%d", j), Hash: hash(fmt.Sprint("new", j))})
			}
			return
		}
	}
	t.Error("there is no limit")
}

func TestNarrow(t *testing.T) {
	h := newHeadquarters(t)
	h.create("all", "hq/**")
	h.create("cities", "hq/*/*")
	h.create("gd", "hq/gd")
	h.create("south", "hq/{gd/sz,hn/**}")
	h.create("gone", "**")
	h.edit(&request{Verb: pull.Revoke, Name: "gone"})
	for _, tt := range []struct{ group, gets, valid string }{
		{"hq/gd", "all cities gd south", "all gd"},
		{"hq/gd/sz", "all cities south", "all cities south"},
		{"hq/gd/zh", "all cities", "all cities"},
		{"hq/gd/zh/shop", "all", "all"},
		{"hq/gdx", "all cities", "all"},
	} {
		narrowed := pull.Narrow(h.access, tt.group)
		var gets []string
		for _, h := range narrowed.GetPullHashes() {
			gets = append(gets, string(h[strings.LastIndex(string(h), ".")+1:]))
		}
		if valid := secretsAt(narrowed, tt.group); strings.Join(gets, " ") != tt.gets || valid != tt.valid {
			t.Errorf("%s gets %q, of which %q are valid there", tt.group, gets, valid)
		}
	}
	h.access.PullHashes = [][]byte{hash("forged")}
	if got := secretsAt(h.access, "hq/gd"); got != "" {
		t.Errorf("a hash that headquarters has not signed is valid: %s", got)
	}
}

func TestRules_NeedsLogin(t *testing.T) {
	patterns := func(p ...string) *catalogv1.Patterns { return &catalogv1.Patterns{Patterns: p} }
	documents := &catalogv1.GroupConfigs{Configs: []*catalogv1.GroupConfig{
		{Groups: []string{"hq/lab"}, Pull: &catalogv1.PullRules{Private: pull.PrivateOpen, Login: patterns()}},
		{Groups: []string{"hq/hn"}, Pull: &catalogv1.PullRules{Private: pull.PrivateReport}},
		{Groups: []string{"hq/*"}, Pull: &catalogv1.PullRules{Private: pull.PrivateLogin, Login: patterns("shop/keys")}},
	}}
	listed, _ := pull.TableOf(nil).WithProjects([]string{"shop", "base"})
	repos := []string{"shop/web", "shop/keys", "payroll/app", "shop", "shopping/web"}
	for _, tt := range []struct {
		table         pull.Table
		group, closed string
	}{
		{listed, "hq", ""},
		{listed, "hq/lab", ""},
		{listed, "hq/hn", "shop/keys"},
		{listed, "hq/gd", "shop/keys payroll/app shop shopping/web"},
		{pull.TableOf(nil), "hq/gd", strings.Join(repos, " ")},
		{pull.TableOf(&catalogv1.Access{Pull: []byte("damaged")}), "hq/gd", strings.Join(repos, " ")},
	} {
		rules := tt.table.For(documents, tt.group)
		closed := slices.DeleteFunc(slices.Clone(repos), func(repo string) bool { return !rules.NeedsLogin(repo) })
		if got := strings.Join(closed, " "); got != tt.closed {
			t.Errorf("%s closes %q, want %q", tt.group, got, tt.closed)
		}
	}
}

// TestRules_State: agents of different versions must compute the same checksum.
func TestRules_State(t *testing.T) {
	rules := pull.Rules{Private: true, PublicProjects: []string{"shop"}, Login: []string{"shop/keys"},
		Accounts: []pull.Account{{Name: "nodes", Repositories: []string{"**"}, Hashes: []string{string(hash("a"))}}}}
	if got := rules.State().GetChecksum(); got != 0x8daaa876 {
		t.Errorf("the checksum is %#x", got)
	}
}

func TestLosesLogins(t *testing.T) {
	table := func(name string, login ...string) *catalogv1.Access {
		doc := &catalogv1.GroupConfig{Name: name, Groups: []string{"**"}, Pull: &catalogv1.PullRules{Login: &catalogv1.Patterns{Patterns: login}}}
		data, _ := proto.Marshal(&catalogv1.GroupConfigs{Configs: []*catalogv1.GroupConfig{doc}})
		return &catalogv1.Access{GroupConfigs: data}
	}
	if !pull.LosesLogins(table("a", "pay/**", "hr/**"), table("a", "pay/**")) || !pull.LosesLogins(table("a", "pay/**"), nil) {
		t.Error("a lost login is not noticed")
	}
	if pull.LosesLogins(table("a", "pay/**"), table("b", "pay/**")) || pull.LosesLogins(table("a"), nil) {
		t.Error("a loss is reported although the same logins are required")
	}
}

func TestIgnoredLogins(t *testing.T) {
	for lists, want := range map[string]string{
		"payroll/**|shop/**":                    "1",
		"shop/web|shop/**|shop/web":             "1",
		"**|shop/**":                            "",
		"payroll/** shop/**|{shop,payroll}/web": "",
		"|shop/**":                              "", // an exemption
		"shop/**|":                              "",
	} {
		all := &catalogv1.GroupConfigs{}
		for i, list := range strings.Split(lists, "|") {
			all.Configs = append(all.Configs, &catalogv1.GroupConfig{Name: fmt.Sprint(i), Groups: []string{"hq/**"},
				Pull: &catalogv1.PullRules{Login: &catalogv1.Patterns{Patterns: strings.Fields(list)}}})
		}
		if _, got := pull.IgnoredLogins(all, "hq/gd"); strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, want %s", lists, got, want)
		}
	}
}
