package admin

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func newLeaver() revokedUser {
	return revokedUser{person{name: "alice"}, &catalogv1.Access{}, &adminv1.CredentialsResponse{}}
}

func requireWarnings(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.EqualFunc(got, want, strings.Contains) {
		t.Fatalf("the warnings are %q, want %q", got, want)
	}
}

func atHour(n int64) *timestamppb.Timestamp { return timestamppb.New(time.Unix(n*3600, 0)) }

func TestLeaver_Logins(t *testing.T) {
	l := newLeaver()
	requireWarnings(t, l.loginWarnings())
	l.credentials.LoginServers = []string{"https://login", "https://login"}
	requireWarnings(t, l.loginWarnings(), "log in at https://login; ") // without roles, everybody may view
	l.table.Bindings = []*catalogv1.AccessBinding{{Role: "admin", Users: []string{"root"}}}
	requireWarnings(t, l.loginWarnings())
	l.table.Bindings[0].Teams = []string{"ops"}
	requireWarnings(t, l.loginWarnings(), "through a team (ops)")
}

func TestLeaver_JoinTokens(t *testing.T) {
	const login = "oidc:alice@example.com"
	requireWarnings(t, newLeaver().joinTokenWarnings([]*catalogv1.JoinToken{
		{Site: "open", CreatedBy: login, EndsAt: atHour(3)},
		{Site: "ended", CreatedBy: login, EndsAt: atHour(1)},
		{Site: "used", CreatedBy: login, EndsAt: atHour(3), UsedBy: []byte{1}},
		{Site: "void", CreatedBy: "alice", EndsAt: atHour(3)},
		{Site: "foreign", CreatedBy: "bob", EndsAt: atHour(3)},
	}, atHour(2).AsTime()), "token for open;")
}

func TestLeaver_Certificates(t *testing.T) {
	l := newLeaver()
	for name, joined := range map[string]int64{"alice": 3, "ci": 3, "earlier": 1, "revoked": 3, "returned": 3} {
		l.credentials.TokenCalls = append(l.credentials.TokenCalls, &adminv1.CallsResponse{Time: atHour(2), Subjects: []string{name}})
		l.credentials.Joins = append(l.credentials.Joins, &adminv1.CallsResponse{Time: atHour(joined), User: name, Identity: "user/" + name})
	}
	l.table.Revocations = []*catalogv1.Revocation{{Id: "user/revoked", At: atHour(4)}, {Id: "user/returned", At: atHour(1)}}
	requireWarnings(t, l.certificateWarnings(), "users got certificates with tokens of alice: ci, returned; ")
}

func TestLeaver_PullSecrets(t *testing.T) {
	for creators, want := range map[string]string{
		"bob":         "",
		"alice":       "rotate a, then give your clusters the new secret, then rotate a --finish",
		"alice bob":   "give your clusters the new secret, then rotate a --finish",
		"bob alice":   "rotate a --abort",
		"alice alice": "rotate a --abort, then rotate a, then give your clusters the new secret, then rotate a --finish",
	} {
		l, account := newLeaver(), &catalogv1.PullAccount{Name: "a"}
		for name := range strings.FieldsSeq(creators) {
			account.Secrets = append(account.Secrets, &catalogv1.PullSecret{CreatedBy: name, CreatedAt: atHour(1)})
		}
		var err error
		if l.table.Pull, err = proto.Marshal(&catalogv1.PullAccess{Accounts: []*catalogv1.PullAccount{account}}); err != nil {
			t.Fatal(err)
		}
		_, steps, _ := strings.Cut(strings.Join(l.pullSecretWarnings(), ""), "to end it: ")
		if got := strings.ReplaceAll(steps, "fanoutctl pull-account ", ""); got != want {
			t.Errorf("secrets of %s: %q, want %q", creators, got, want)
		}
	}
}

// TestLeaver_LargeTree: the warnings about 330 groups are short, and count what they leave out.
func TestLeaver_LargeTree(t *testing.T) {
	l := newLeaver()
	for i := range 330 {
		group := fmt.Sprint("hq/c", i)
		l.credentials.Reporters = append(l.credentials.Reporters, &adminv1.CredentialsResponse_Reporter{Group: group})
		l.credentials.Absent = append(l.credentials.Absent, &adminv1.Absent{Group: group})
	}
	requireWarnings(t, limitWarnings(l.reporterWarnings(), "token")[maxListedWarnings:], "320 more tokens")
	requireWarnings(t, l.absentAgentWarnings(), "320 more")
}
