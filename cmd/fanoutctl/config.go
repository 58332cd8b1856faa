package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) configCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "config",
		Short: "Manage contexts: agents and the certificates to use with them",
		Long: `A context stores the address of an agent, and the certificate to use with it, under a name.
Contexts are stored in $XDG_CONFIG_HOME/fanout/config.yaml, by default
~/.config/fanout/config.yaml.

A context may have several addresses, separated by commas. With each command, it also learns the
other members of the agent's group. They are used when its own addresses can't answer.`,
		Example: `  fanoutctl config set prod --server hq.example.com:7400 --tls-cert alice/tls.crt --tls-key alice/tls.key \
      --tls-ca alice/ca.crt
  fanoutctl config use prod`,
	}, a.configViewCommand(), a.configContextsCommand(), a.configUseCommand(), a.configSetCommand())
}

func (a *app) configViewCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "view",
		Short:             "Show the configuration file",
		Long:              `Show the configuration as fanoutctl reads it. It contains file names, but no secrets.`,
		Example:           `  fanoutctl config view`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(*cobra.Command, []string) error {
			conf, err := userconf.Load(userconf.Path(a.env))
			if err != nil {
				return err
			}
			return a.print(configDoc{conf, a.contextsDoc(conf)})
		},
	}
}

// configDoc is the output of "config view". Its text form is the configuration file, and its JSON and YAML
// forms are the list of contexts.
type configDoc struct {
	conf *userconf.File
	view.Contexts
}

func (d configDoc) Text(view.Style) string {
	b, err := d.conf.Marshal()
	if err != nil {
		return err.Error() + "\n"
	}
	return string(b)
}

func (a *app) configContextsCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "contexts",
		Aliases: []string{"list", "ls", "get-contexts"},
		Short:   "List the contexts; * marks the current one",
		Long: `List the contexts in the configuration file. The current context is used unless you set --server,
FANOUT_SERVER or --context. JSON and YAML also have the members that each context has learned.`,
		Example:           `  fanoutctl config contexts -o json`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(*cobra.Command, []string) error {
			conf, err := userconf.Load(userconf.Path(a.env))
			if err != nil {
				return err
			}
			return a.print(a.contextsDoc(conf))
		},
	}
}

// contextsDoc returns the document that lists the contexts in conf.
func (a *app) contextsDoc(conf *userconf.File) view.Contexts {
	doc := view.Contexts{SchemaVersion: view.SchemaVersion, Contexts: []view.Context{}}
	for _, name := range conf.Names() {
		c := conf.Contexts[name]
		learned := userconf.MembersOf(userconf.Path(a.env), name, c).Load()
		doc.Contexts = append(doc.Contexts, view.Context{
			Name:        name,
			Current:     name == conf.Current,
			Server:      c.Server,
			Cert:        c.TLS.Cert,
			Key:         c.TLS.Key,
			CA:          c.TLS.CA,
			TrustDomain: c.TLS.TrustDomain,
			Members:     strings.Join(learned.Addresses, ","),
		})
	}
	return doc
}

func (a *app) configUseCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "use NAME",
		Short:             "Set the current context",
		Long:              `Set the current context.`,
		Example:           `  fanoutctl config use prod`,
		Args:              argsBetween(1, 1, "the NAME of a context"),
		ValidArgsFunction: a.completeContexts,
		RunE: func(_ *cobra.Command, args []string) error {
			return a.changeConfig(func(conf *userconf.File) error {
				if _, ok := conf.Contexts[args[0]]; !ok {
					return &advice.Error{
						What: fmt.Sprintf("context %q does not exist", args[0]),
						Hint: "To list the contexts, run: fanoutctl config contexts",
						Err:  userconf.ErrNoContext,
					}
				}
				conf.Current = args[0]
				return nil
			})
		},
	}
}

func (a *app) configSetCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "set NAME",
		Short: "Create or change a context",
		Long: `Create or change a context from --server, --tls-cert, --tls-key, --tls-ca and --trust-domain.
Flags that you don't give leave their setting unchanged. The first context becomes the current
one. The file is rewritten without its comments. Without --trust-domain, the context uses the trust
domain of the certificate, or else that of the CA.`,
		Example: `  fanoutctl config set lab --server 127.0.0.1:7400
  fanoutctl config set prod --server hq-a.example.com:7400,hq-b.example.com:7400
  fanoutctl config set here --server unix:/run/fanoutd/fanoutd.sock`,
		Args:              argsBetween(1, 1, "the NAME of a context"),
		ValidArgsFunction: a.completeContexts,
		RunE: func(cmd *cobra.Command, args []string) error {
			name := args[0]
			if err := userconf.CheckName(name); err != nil {
				return &advice.Error{What: err.Error(), Usage: true, Err: err}
			}

			return a.changeConfig(func(conf *userconf.File) error {
				c := conf.Contexts[name]
				if err := a.updateContext(cmd, &c); err != nil {
					return err
				}
				conf.Contexts[name] = c
				if conf.Current == "" {
					conf.Current = name
				}
				return nil
			})
		},
	}
}

// updateContext copies the connection flags that the user has set into c. It makes paths absolute, because the
// context will be used from other directories.
func (a *app) updateContext(cmd *cobra.Command, c *userconf.Context) error {
	if cmd.Flags().Changed("server") {
		c.Server = a.flags.server
	}
	if c.Server == "" {
		return &advice.Error{What: "a new context requires --server", Usage: true}
	}

	server, err := client.ParseAddresses(c.Server)
	if err != nil {
		return &advice.Error{What: err.Error(), Usage: true, Err: err}
	}
	c.Server = server.String()

	pathFlags := []struct {
		name  string
		value string
		field *string
	}{
		{"tls-cert", a.flags.tls.Cert, &c.TLS.Cert},
		{"tls-key", a.flags.tls.Key, &c.TLS.Key},
		{"tls-ca", a.flags.tls.CA, &c.TLS.CA},
	}
	for _, flag := range pathFlags {
		if !cmd.Flags().Changed(flag.name) {
			continue
		}
		*flag.field = flag.value
		if err := files.Abs(flag.field); err != nil {
			return err
		}
	}

	if cmd.Flags().Changed("trust-domain") {
		c.TLS.TrustDomain = a.flags.tls.TrustDomain
	} else if cmd.Flags().Changed("tls-cert") || cmd.Flags().Changed("tls-ca") {
		// The files have changed, so read the trust domain from them. Ignore an error, because they need not
		// exist yet.
		domain, _ := trustDomainOf(c.TLS)
		c.TLS.TrustDomain = cmp.Or(domain, c.TLS.TrustDomain)
	}
	return nil
}

// changeConfig loads the user's configuration file, calls change, and saves the file if change succeeds.
func (a *app) changeConfig(change func(*userconf.File) error) error {
	path := userconf.Path(a.env)
	conf, err := userconf.Load(path)
	if err != nil {
		return err
	}

	if err := change(conf); err != nil {
		return err
	}
	return conf.Save(path)
}
