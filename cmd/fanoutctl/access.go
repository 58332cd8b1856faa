package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/docs/schemas"
	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func (a *app) accessCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "access",
		Short: "Manage who may do what",
		Long: `Give roles to people, and repositories to groups. The roles are viewer, operator (of a subtree),
publisher (of repositories), approver and admin. Headquarters keeps the roles, and every group has a
copy. Until a file is applied, everybody with a user certificate may do everything.`,
		Example: `  fanoutctl apply -f access.yaml
  fanoutctl access list
  fanoutctl access can ci promote app/web:1.4`,
	}, a.accessApplyCommand(), a.accessCanCommand(), a.accessListCommand(), a.accessDeleteCommand(),
		a.schemaCommand("access", "the file", schemas.Access))
}

func (a *app) accessListCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "list",
		Short:             "List roles and grants",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		Long:              `List who has which role, which repositories groups may have, and whose certificates were revoked.`,
		Example:           "  fanoutctl access list\n  fanoutctl access list -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := fetchAccess(ctx, c)
				if err != nil {
					return err
				}
				return a.print(view.AccessOf(r.GetAccess()))
			})
		},
	}
}

func (a *app) accessDeleteCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "delete",
		Short:             "Allow everything to everybody again",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		Long:              `Delete all roles and grants. Then everybody with a user certificate may do everything.`,
		Example:           "  fanoutctl access delete",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.setAccess(cmd.Context(), &adminv1.SetAccessRequest{})
		},
	}
}

// fetchAccess returns the roles and grants that the agent has, and the name of the calling user.
func fetchAccess(ctx context.Context, c *client.Client) (*adminv1.AccessResponse, error) {
	return client.Call(ctx, c.Access, &adminv1.AccessRequest{})
}

// setAccess replaces the roles and grants, and prints the result. An empty request deletes all of them.
func (a *app) setAccess(ctx context.Context, req *adminv1.SetAccessRequest) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		if err := checkHeadquartersKnows(ctx, c, settings.Settings{Access: req.GetAccess()}); err != nil {
			return err
		}

		r, err := client.Call(ctx, c.SetAccess, req)
		if err != nil {
			return err
		}
		a.printWarnings(r.GetWarnings())

		return a.print(view.AccessOf(r.GetAccess()))
	})
}

func (a *app) accessApplyCommand() *cobra.Command {
	req := &adminv1.SetAccessRequest{}
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Set who may do what from a file",
		Long: `Replace all roles and grants by those in FILE, or from stdin if FILE is "-". It applies at headquarters
at once, and at every other group as soon as it is connected. The command refuses a file that would take
the role admin from you, or that would remove all roles, unless you use --force. Users of an agent's own
machine may always do everything there, through its socket.`,
		Example: `  fanoutctl access apply -f access.yaml`,
	}
	cmd.Flags().BoolVar(&req.Force, "force", false, "apply the file even if you lose the role admin, or no roles are left")
	return a.makeApplyCommand(cmd, settings.KindAccess, "roles", func(ctx context.Context, s settings.Settings) error {
		req.Access = s.Access
		return a.setAccess(ctx, req)
	})
}

// commandMethods maps each command to the gRPC method that decides which permission it needs. A key includes a
// flag if that flag changes the permission. Commands that are not listed only read, and need the role viewer.
var commandMethods = map[string]string{
	"publish":                 "Publish",
	"publish --admit":         "Admit",
	"unpublish":               "Unpublish",
	"undo":                    "Undo",
	"promote":                 "StartRollout",
	"rollout approve":         "SteerRollout",
	"rollout reject":          "SteerRollout",
	"rollout continue":        "SteerRollout",
	"rollout pause":           "SteerRollout",
	"rollout resume":          "SteerRollout",
	"rollout skip":            "SteerRollout",
	"rollout retry":           "SteerRollout",
	"rollout abort":           "SteerRollout",
	"rollout rollback":        "SteerRollout",
	"rollout finalize":        "SteerRollout",
	"conflicts settle":        "SettleConflict",
	"deletions allow":         "AllowDeletions",
	"deletions restore":       "RestoreDeletions",
	"policy apply":            "SetPolicies",
	"policy delete":           "SetPolicies",
	"plan apply":              "SetPlan",
	"plan delete":             "SetPlan",
	"release apply":           "StartRollout",
	"release diff":            "StartRollout",
	"apply":                   "ApplySettings",
	"budget apply":            "SetBudgets",
	"budget delete":           "SetBudgets",
	"budget override":         "OverrideRate",
	"access apply":            "SetAccess",
	"access delete":           "SetAccess",
	"doctor --test-notify":    "Doctor",
	"freeze":                  "SetFreeze",
	"thaw":                    "SetFreeze",
	"verify --repair":         "Verify",
	"unpublish --purge":       "Purge",
	"member add":              "AddMember",
	"member remove":           "RemoveMember",
	"member lead":             "Lead",
	"group forget":            "ForgetGroup",
	"harbor cutover":          "TakeOver",
	"ca revoke":               "Revoke",
	"ca revoke user":          "Revoke",
	"ca unrevoke":             "Revoke",
	"seed export":             "ReadSeed",
	"seed import":             "ImportSeed",
	"token create":            "CreateToken",
	"token create --user":     "CreateToken",
	"token delete":            "DeleteToken",
	"pull-account create":     "ChangePullAccount",
	"pull-account update":     "ChangePullAccount",
	"pull-account rotate":     "ChangePullAccount",
	"pull-account revoke":     "ChangePullAccount",
	"clock accept":            "AcceptClock",
	"epoch accept":            "AcceptEpoch",
	"report":                  "ReportCluster",
	"token create --reporter": "CreateToken",
	"audit":                   "Calls",
	"bug-report":              "BugReport",
	"catalog save":            "SaveCatalog",
	"catalog restore":         "RestoreCatalog",
	"catalog adopt":           "RestoreCatalog",
	"restore --finish":        "FinishRestore",
	"restore --from-standby":  "CheckStandby",
}

// requiredVerb returns the permission that a user needs to run command in group. Package access calls a
// permission a verb, such as View or Publish. The agent checks gRPC methods and not commands, so this function
// looks up the method that command calls.
func requiredVerb(command, group string) access.Verb {
	method, isListed := commandMethods[command]
	if !isListed {
		return access.View
	}

	service := "/fanout.admin.v1.AdminService/"
	if strings.HasPrefix(command, "seed ") {
		service = "/fanout.seed.v1.SeedService/"
	}
	// For some methods, the permission also depends on the content of the request.
	request := sampleRequestOf(command, method, group)
	return access.Methods[service+method].VerbFor(request)
}

// sampleRequestOf returns a request like the one that command sends to method. It returns nil if the permission
// for that method does not depend on the request.
func sampleRequestOf(command, method, group string) any {
	// These commands share a method with another command, but send a different request. For the permission, it
	// matters only that a request is about a user, so any name will do.
	switch command {
	case "ca revoke user":
		return &adminv1.RevokeRequest{User: "anybody"}
	case "token create --reporter":
		return &adminv1.CreateTokenRequest{Group: group, Reporter: &catalogv1.ReporterToken{}}
	case "token create --user":
		return &adminv1.CreateTokenRequest{User: "anybody"}
	}

	switch method {
	case "CreateToken":
		return &adminv1.CreateTokenRequest{Group: group}
	case "AddMember":
		return &adminv1.AddMemberRequest{Group: group}
	case "Doctor":
		return &adminv1.DoctorRequest{TestNotify: true}
	case "Verify":
		return &adminv1.VerifyRequest{Repair: true}
	case "SteerRollout":
		return &adminv1.SteerRolloutRequest{Verb: strings.TrimPrefix(command, "rollout ")}
	case "Revoke":
		return &adminv1.RevokeRequest{Undo: command == "ca unrevoke"}
	}
	return nil
}

func (a *app) accessCanCommand() *cobra.Command {
	var teams []string
	cmd := &cobra.Command{
		Use:   "can USER COMMAND [REF|GROUP]",
		Short: "Show whether a user may run a command",
		Long: `Show whether USER may run COMMAND, such as promote or "rollout approve", for REF or in GROUP. Without REF
and GROUP, show whether USER may run it everywhere. --team names a team that the OpenID Connect server reports
for the user. The exit code is 0 if the command is allowed, and 1 if not.`,
		Example: `  fanoutctl access can ci promote app/web:1.4
  fanoutctl access can hq/guangdong/bob freeze hq/guangdong/foshan
  fanoutctl access can carol "rollout approve" app/web:1.4`,
		Args:              argsBetween(2, 4, "a USER, a COMMAND, and at most one REF or GROUP"),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			command, subject, err := a.splitCommand(cmd.Root(), args[1:])
			if err != nil {
				return err
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				resp, err := fetchAccess(ctx, c)
				if err != nil {
					return err
				}
				agentInfo, err := client.Call(ctx, c.Version, &adminv1.VersionRequest{})
				if err != nil {
					return err
				}

				person := access.Person{Name: args[0], Teams: teams}
				doc := checkPermission(resp.GetAccess(), person, command, subject, agentInfo.GetGroup())
				if err := a.print(doc); err != nil {
					return err
				}
				if !doc.Allowed {
					return &exitError{code: exitFailed}
				}
				return nil
			})
		},
	}

	cmd.Flags().StringSliceVar(&teams, "team", nil, "group that the OIDC provider reports for the user")
	return cmd
}

// splitCommand splits the arguments of "access can" into the name of a command, such as "rollout approve", and
// its subject, which is a ref or a group. The subject is empty if the arguments have none.
func (a *app) splitCommand(root *cobra.Command, args []string) (command, subject string, err error) {
	// The name of the command may be one quoted argument, or several arguments.
	fields := slices.Concat(strings.Fields(args[0]), args[1:])
	found, rest, err := root.Find(fields)
	if err != nil || found == root {
		return "", "", wrongUsage(`there is no command "`+fields[0]+`"`, "To list the commands, run: fanoutctl help")
	}

	command = strings.TrimPrefix(found.CommandPath(), root.Name()+" ")
	// A flag can be part of the command's name, as in "verify --repair".
	if len(rest) > 0 {
		longerName := command + " " + rest[0]
		if _, isListed := commandMethods[longerName]; isListed {
			command = longerName
			rest = rest[1:]
		}
	}

	if takesOnlySubcommands(found) || len(rest) > 1 {
		return "", "", wrongUsage(`"`+strings.Join(fields, " ")+`" is not one command with one REF or GROUP`, "To see the commands, run: fanoutctl help "+command)
	}
	if len(rest) == 1 {
		subject = rest[0]
	}
	return command, subject, nil
}

// checkPermission returns a document that says whether the roles in table allow person to run command for
// subject.
func checkPermission(table *catalogv1.Access, person access.Person, command, subject, agentGroup string) view.Permission {
	doc := view.Permission{SchemaVersion: view.SchemaVersion, User: person.Name, Command: command, Allowed: true}
	if err := access.Check(table, person, actionOfCommand(command, subject, agentGroup)); err != nil {
		doc.Allowed = false
		doc.Reason = err.Error()
	}
	return doc
}

// actionOfCommand returns the permission that command needs, and where it needs it. subject is a ref such as
// app/web:1.4, a group such as hq/gd, or empty. Unless it is a group, the action takes place in agentGroup,
// the group of the agent that was called.
func actionOfCommand(command, subject, agentGroup string) access.Action {
	verb := requiredVerb(command, cmp.Or(subject, agentGroup))
	action := access.Action{Verb: verb, Group: agentGroup}

	isAboutUser := command == "ca revoke user" || command == "token create --user"
	if subject == "" || isAboutUser {
		return action // There is neither a repository nor another group to check.
	}

	repository, _, hasTag := strings.Cut(subject, ":")
	isAboutImages := verb == access.Publish || verb == access.Approve
	if isAboutImages {
		action.Repositories = []string{repository}
	} else if !hasTag {
		// For the other commands, a subject without a tag is the path of a group.
		action.Group = subject
	}
	return action
}
