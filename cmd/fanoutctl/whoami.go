package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) whoamiCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "whoami",
		Short: "Show who you are to the agent, and your roles",
		Long: `Show your name as the agent knows it, your teams, and your roles with their groups or repositories.
It needs no role. To check one command, run: fanoutctl access can`,
		Example:           "  fanoutctl whoami\n  fanoutctl whoami -o json",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				roles, err := fetchAccess(ctx, c)
				if err != nil {
					return err
				}
				agentInfo, err := client.Call(ctx, c.Version, &adminv1.VersionRequest{})
				if err != nil {
					return err
				}
				return a.print(describeCaller(roles, agentInfo))
			})
		},
	}
}

// callerDocument is the document of "whoami".
type callerDocument struct {
	SchemaVersion int `json:"schemaVersion"`
	// User is the user's name as the bindings of the access file contain it.
	User  string   `json:"user"`
	Teams []string `json:"teams"`
	// Site and Group belong to the agent that has answered.
	Site  string `json:"site"`
	Group string `json:"group"`
	// Bindings give the user roles. They name only the user and the user's teams.
	Bindings []view.Binding `json:"bindings"`
	// AllowedWithoutRole lists what the user may do at this agent regardless of bindings.
	AllowedWithoutRole []access.Verb `json:"allowedWithoutRole"`
	// Warning explains why roles may be missing. It is empty if nothing is wrong.
	Warning string `json:"warning,omitempty"`
}

// describeCaller returns the document of "whoami" for the responses of an agent.
func describeCaller(roles *adminv1.AccessResponse, agentInfo *adminv1.VersionResponse) callerDocument {
	details := roles.GetCallerDetails()
	person := access.Person{Name: roles.GetCaller(), Teams: details.GetTeams()}
	doc := callerDocument{
		SchemaVersion:      view.SchemaVersion,
		User:               person.Name,
		Teams:              append([]string{}, person.Teams...),
		Site:               agentInfo.GetSite(),
		Group:              agentInfo.GetGroup(),
		Bindings:           []view.Binding{},
		AllowedWithoutRole: []access.Verb{},
	}

	hasLogin := strings.HasPrefix(person.Name, access.OIDC)
	switch {
	case details.GetRolesUnknown() != "":
		doc.Warning = "Your roles are not known: " + details.GetRolesUnknown()
		return doc
	case details.GetTeamsOmitted():
		doc.Warning = login.TeamsOmittedText
	case details == nil && hasLogin:
		doc.Warning = "This agent is too old to report your teams, so the roles of your teams are not listed."
	}

	table := roles.GetAccess()
	for _, b := range view.AccessOf(access.About(table, person)).Bindings {
		b.Users = slices.DeleteFunc(b.Users, func(user string) bool { return user != person.Name && user != access.Everybody })
		b.Teams = slices.DeleteFunc(slices.Clone(b.Teams), func(team string) bool { return !slices.Contains(person.Teams, team) })
		doc.Bindings = append(doc.Bindings, b)
	}

	if access.Open(table) || person.Name == access.Local {
		for _, verb := range []access.Verb{access.View, access.Operate, access.Publish, access.Approve, access.Administer} {
			if access.Check(table, person, access.Action{Verb: verb}) == nil {
				doc.AllowedWithoutRole = append(doc.AllowedWithoutRole, verb)
			}
		}
	}
	return doc
}

// Text returns the user's name and teams, and a table of the roles.
func (d callerDocument) Text(style view.Style) string {
	var out strings.Builder
	fmt.Fprintf(&out, "User:   %s\n", view.Clean(d.User))
	if len(d.Teams) > 0 {
		fmt.Fprintf(&out, "Teams:  %s\n", view.Clean(strings.Join(d.Teams, ", ")))
	}
	fmt.Fprintf(&out, "Agent:  %s of %s\n\n", view.Clean(d.Site), view.Clean(d.Group))

	out.WriteString(d.rolesText(style))
	if d.Warning != "" {
		out.WriteString(view.Clean(d.Warning) + "\n")
	}
	return out.String()
}

// rolesText describes what the user may do. It is empty if only the warning can explain that.
func (d callerDocument) rolesText(style view.Style) string {
	switch {
	case d.User == access.Local:
		return "You are a user of this agent's machine, so you may do everything here.\n"
	case len(d.AllowedWithoutRole) > 0:
		var verbs []string
		for _, verb := range d.AllowedWithoutRole {
			verbs = append(verbs, string(verb))
		}
		return "No roles were applied yet, so you may: " + strings.Join(verbs, ", ") + ".\n"
	case len(d.Bindings) > 0:
		return view.Access{Bindings: d.Bindings}.Text(style)
	case d.Warning != "":
		return ""
	}
	return "You have no role. An administrator gives roles with: fanoutctl apply -f FILE\n"
}
