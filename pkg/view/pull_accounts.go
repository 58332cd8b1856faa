package view

import (
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/text/phrase"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// maxNamedSites is the maximum number of sites that the text of PullAccounts names.
const maxNamedSites = 20

// PullAccounts is the document of `pull-account list`.
type PullAccounts struct {
	SchemaVersion int           `json:"schemaVersion"`
	Accounts      []PullAccount `json:"accounts"`
	// Revoked are the names of the accounts that were revoked.
	Revoked []string `json:"revoked"`
	// Behind are the sites that have not confirmed the current accounts and rules. A site with a Harbor is
	// behind as long as a robot account there differs from the pull account that it represents.
	Behind []string `json:"behind"`
}

// PullAccount is an account with which nodes may pull some repositories at some groups, and do nothing else.
type PullAccount struct {
	Name         string   `json:"name"`
	Groups       []string `json:"groups"`
	Repositories []string `json:"repositories"`
	// Secrets has one entry, or two while the secret is being rotated. The older one comes first.
	Secrets []PullSecret `json:"secrets"`
}

// PullSecret describes who created a secret of an account, and when. It does not contain the secret.
type PullSecret struct {
	CreatedAt *time.Time `json:"createdAt,omitempty"`
	CreatedBy string     `json:"createdBy"`
}

// PullAccountsOf converts the response of PullAccounts to its document.
func PullAccountsOf(resp *adminv1.PullAccountsResponse) PullAccounts {
	doc := PullAccounts{
		SchemaVersion: SchemaVersion,
		Accounts:      []PullAccount{},
		Revoked:       append([]string{}, resp.GetRevoked()...),
		Behind:        append([]string{}, resp.GetBehind()...),
	}
	for _, a := range resp.GetAccounts() {
		doc.Accounts = append(doc.Accounts, pullAccountOf(a))
	}
	return doc
}

func pullAccountOf(a *catalogv1.PullAccount) PullAccount {
	out := PullAccount{Name: a.GetName(), Groups: a.GetGroups(), Repositories: a.GetRepositories()}
	for _, s := range a.GetSecrets() {
		out.Secrets = append(out.Secrets, PullSecret{
			CreatedAt: timeOrNil(s.GetCreatedAt()),
			CreatedBy: s.GetCreatedBy(),
		})
	}
	return out
}

// Text lists the accounts, the revoked accounts, and the sites that are behind.
func (d PullAccounts) Text(style Style) string {
	text := "No pull accounts\n"
	if len(d.Accounts) > 0 {
		var rows [][]cell
		for _, a := range d.Accounts {
			var since []string
			for _, secret := range a.Secrets {
				since = append(since, timeText(secret.CreatedAt))
			}
			rows = append(rows, []cell{
				plain(a.Name),
				plain(strings.Join(a.Groups, ", ")),
				plain(strings.Join(a.Repositories, ", ")),
				plain(strings.Join(since, " and ")),
			})
		}
		text = table(style, []string{"NAME", "GROUPS", "REPOSITORIES", "SECRET SINCE"}, rows)
	}

	if len(d.Revoked) > 0 {
		text += "\nRevoked: " + Clean(strings.Join(d.Revoked, ", ")) + "\n"
	}
	if len(d.Behind) > 0 {
		text += "\nThese sites have not confirmed the latest change, and may still use older accounts and rules: " +
			Clean(phrase.List(d.Behind, maxNamedSites)) + "\n" +
			"A Harbor does not follow by itself. 'fanoutctl status' says what each one needs.\n"
	}
	return text
}

// ChangedPullAccount is the document of the commands that change a pull account.
type ChangedPullAccount struct {
	SchemaVersion int    `json:"schemaVersion"`
	Name          string `json:"name"`
	// Account is nil if the account is revoked.
	Account *PullAccount `json:"account,omitempty"`
	// Secret is set if the command has created a new secret. The secret is not stored anywhere.
	Secret string `json:"secret,omitempty"`
}

// ChangedPullAccountOf converts the response of ChangePullAccount to its document. The caller passes the new
// secret, if there is one, because the agent never has it.
func ChangedPullAccountOf(name string, resp *adminv1.ChangePullAccountResponse, secret string) ChangedPullAccount {
	doc := ChangedPullAccount{SchemaVersion: SchemaVersion, Name: name, Secret: secret}
	if resp.GetAccount() != nil {
		account := pullAccountOf(resp.GetAccount())
		doc.Account = &account
	}
	return doc
}

// Text returns the summary. If there is a new secret, it returns nothing but the secret, so that a script can
// store it.
func (d ChangedPullAccount) Text(Style) string {
	if d.Secret != "" {
		return d.Secret + "\n"
	}
	return d.Summary() + "\n"
}

// Summary describes what the account may do now.
func (d ChangedPullAccount) Summary() string {
	a := d.Account
	if a == nil {
		return Clean(d.Name + " is revoked. 'fanoutctl pull-account list' names the sites that have not learned that yet.")
	}
	return Clean(d.Name + " may pull " + strings.Join(a.Repositories, ", ") + " at " + strings.Join(a.Groups, ", ") +
		", with " + phrase.Count(len(a.Secrets), "secret") + ".")
}

// robotDifference is a difference between a robot account in a site's Harbor and the pull account that it
// represents. It is the JSON form of problem.Robot.
type robotDifference struct {
	Site    string `json:"site"`
	Account string `json:"account,omitempty"`
	// State is the kind of difference, for example that the robot is missing or may do too much.
	State problem.RobotState `json:"state"`
	// Project is a project from which the robot can't pull, although its pull account allows it.
	Project string `json:"project,omitempty"`
	// ByHand means that the robot was not created by `harbor setup`.
	ByHand bool `json:"byHand,omitempty"`
}

// robotDifferencesOf collects the differences that the members of a group report.
func robotDifferencesOf(g *adminv1.TreeGroup) (robots []robotDifference) {
	for _, m := range g.GetMembers() {
		for _, r := range m.GetRobots() {
			robots = append(robots, robotDifference{
				Site:    m.GetSite(),
				Account: r.GetAccount(),
				State:   problem.RobotState(r.GetState()),
				Project: r.GetProject(),
				ByHand:  r.GetByHand(),
			})
		}
	}
	return robots
}
