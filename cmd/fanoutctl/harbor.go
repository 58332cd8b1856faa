package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/replication"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/app/install/harborsetup"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// harborPasswordVariable is the name of the environment variable with the password of a Harbor administrator.
const harborPasswordVariable = harborsetup.PasswordVariable

// harborCommand returns the parent of the commands that call Harbor's own API with an administrator's login.
// They never store that login.
func (a *app) harborCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "harbor",
		Short: "Set up Harbor, and replace its replication rules",
		Long: `Work with a Harbor as its administrator. The login is used for this command only, and stored nowhere. The
password comes from --password-file, from the environment variable ` + harborPasswordVariable + `, or you are asked.`,
		Example: `  fanoutctl harbor setup --url https://harbor.example.com
  fanoutctl harbor import-rules --url https://harbor.example.com
  fanoutctl harbor cutover to-guangdong --url https://harbor.example.com`,
	}, a.harborSetupCommand(), a.harborImportCommand(), a.harborCutoverCommand())
}

// harborFlags holds the flags with the address of a Harbor and the login to one or several Harbors.
type harborFlags struct {
	url    string
	caFile string
	// usernames and passwordFiles have either one element that applies to all Harbors, or one element for each
	// Harbor.
	usernames, passwordFiles []string
}

// addHarborFlags adds the flags for the address and the login of one Harbor to cmd.
func (a *app) addHarborFlags(cmd *cobra.Command) *harborFlags {
	f := addHarborLoginFlags(cmd)
	a.addHarborAddressFlags(cmd, f)
	return f
}

// addHarborLoginFlags adds only the flags for the login to one Harbor to cmd.
func addHarborLoginFlags(cmd *cobra.Command) *harborFlags {
	// There is only one Harbor, so each flag sets the single element of its list.
	f := &harborFlags{usernames: make([]string, 1), passwordFiles: make([]string, 1)}
	cmd.Flags().StringVar(&f.usernames[0], "username", "admin", "name of an administrator")
	cmd.Flags().StringVar(&f.passwordFiles[0], "password-file", "",
		"file with the password (default: $"+harborPasswordVariable+", or you are asked)")
	return f
}

// addMultiHarborFlags is like addHarborFlags, but for a command that takes several Harbors, so the flags for
// the login can be repeated.
func (a *app) addMultiHarborFlags(cmd *cobra.Command) *harborFlags {
	f := &harborFlags{}
	cmd.Flags().StringArrayVar(&f.usernames, "username", []string{"admin"},
		"name of an administrator; for several Harbors, one for each or one for all")
	cmd.Flags().StringArrayVar(&f.passwordFiles, "password-file", nil,
		"file with the password, as for --username (default: $"+harborPasswordVariable+", or you are asked)")
	a.addHarborAddressFlags(cmd, f)
	return f
}

// addHarborAddressFlags adds --url and --ca-file to cmd.
func (a *app) addHarborAddressFlags(cmd *cobra.Command, f *harborFlags) {
	cmd.Flags().StringVar(&f.url, "url", "", "address of Harbor, such as https://harbor.example.com (required)")
	cmd.Flags().StringVar(&f.caFile, "ca-file", "", "CA of Harbor's certificate, if the system does not trust it")
	requireFlags(cmd, "url")
}

// harborClients returns a client for each URL, and may ask the user for passwords. The caller must close the
// clients.
func (a *app) harborClients(flags *harborFlags, urls ...string) ([]*harbor.Client, error) {
	// Validate the arguments first, so that the user does not type a password in vain.
	if err := flags.validate(urls); err != nil {
		return nil, err
	}

	var clients []*harbor.Client
	previousPassword := ""
	for i, url := range urls {
		username := valueForHarbor(flags.usernames, i)
		passwordFile := valueForHarbor(flags.passwordFiles, i)
		password, err := a.harborPassword(username, passwordFile, url, i+1, previousPassword)
		if err != nil {
			return nil, err
		}

		c, err := harbor.New(harbor.Config{URL: url, Username: username, Password: password, CAFile: flags.caFile})
		if err != nil {
			return nil, err
		}
		clients = append(clients, c)
		previousPassword = password
	}
	return clients, nil
}

// validate returns a usage error if a URL is invalid, or if a repeated flag does not have one value for each URL.
func (f *harborFlags) validate(urls []string) error {
	for _, url := range urls {
		if _, err := harbor.CleanURL(url); err != nil {
			return wrongUsage(err.Error(), "" /* hint */)
		}
	}

	for _, values := range [][]string{f.usernames, f.passwordFiles} {
		isRepeated := len(values) > 1
		if isRepeated && len(values) != len(urls) {
			return wrongUsage(fmt.Sprintf("there are %d logins, and the number of Harbors is %d", len(values), len(urls)),
				"Give --username and --password-file once for all Harbors, or once for each, in the order of their addresses.")
		}
	}
	return nil
}

// withMigration connects to the Harbor that flags names and to the agent, and calls f with a Migration that
// uses both. A Migration replaces Harbor's replication rules by fanout, or undoes that replacement.
func (a *app) withMigration(ctx context.Context, flags *harborFlags, f func(context.Context, replication.Migration) error) error {
	clients, err := a.harborClients(flags, flags.url)
	if err != nil {
		return err
	}
	defer clients[0].Close()

	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		return f(ctx, replication.Migration{
			Harbor: clients[0],
			Fabric: client.Fabric{Agent: c},
			Notify: func(text string) { fmt.Fprintln(a.stderr, screen.Clean(text)) },
		})
	})
}

// valueForHarbor returns the value of a repeatable flag for the Harbor with index i. A single value applies to
// all Harbors. The result is empty if the flag has no value.
func valueForHarbor(list []string, i int) string {
	switch len(list) {
	case 0:
		return ""
	case 1:
		return list[0]
	}
	return list[i]
}

// harborPassword returns the administrator's password for one Harbor. The sources are file, the environment and
// the terminal, in that order.
//
// number is the position of the Harbor on the command line, starting at 1. It selects the Harbor's own
// environment variable. previous is the password of the preceding Harbor, and applies if the user enters nothing.
func (a *app) harborPassword(username, file, url string, number int, previous string) (string, error) {
	if file != "" {
		b, err := files.ReadFile(file)
		return textfile.Value(b), err
	}

	numberedVariable := fmt.Sprintf("%s_%d", harborPasswordVariable, number)
	if p := cmp.Or(a.env(numberedVariable), a.env(harborPasswordVariable)); p != "" {
		return p, nil
	}

	if !a.canAsk {
		return "", &advice.Error{
			What:  "the password of " + username + " at " + url + " is missing",
			Usage: true,
			Hint:  "Set --password-file, or the environment variable " + harborPasswordVariable + ".",
		}
	}

	reuseHint := ""
	if previous != "" {
		reuseHint = " (empty: the same)"
	}
	p, err := screen.ReadPassword(a.stdin, a.stderr, fmt.Sprintf("Password of %s at %s%s: ", username, url, reuseHint))
	return cmp.Or(p, previous), err
}
