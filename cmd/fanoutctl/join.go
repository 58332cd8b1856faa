package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) joinCommand() *cobra.Command {
	var user, token, tokenFile, out string
	var checksums []string
	cmd := &cobra.Command{
		Use:   "join ADDRESS... --user USER --token TOKEN --authority CHECKSUM",
		Short: "Get the certificate of a person or a pipeline",
		Long: `Get a user's certificate, and use it from now on as the current context. An admin prints the whole command
with "fanoutctl token create --user USER". It works once. The private key is made here.

For a pipeline, add --out. The command then writes tls.crt, tls.key and ca.crt there, and changes no context.
It prints the value for FANOUT_SERVER, with all members of the group.

If you can't reach headquarters, replace the addresses by that of any other agent.`,
		Example: `  fanoutctl join hq-a.example.com:7400 --user carol \
    --token 3f9a01c2de5b7a886f2c4d1e0b9a7c35 --authority sha256:5d0c...`,
		Args:              argsBetween(1, 64, "the ADDRESS of an agent"),
		ValidArgsFunction: cobra.NoFileCompletions,
		PreRun: func(cmd *cobra.Command, _ []string) {
			if tokenFile == "" {
				requireFlags(cmd, "token")
			}
		},
		RunE: func(cmd *cobra.Command, addresses []string) error {
			if tokenFile != "" {
				content, err := a.readInput(tokenFile)
				if err != nil {
					return err
				}
				token = textfile.Value(content)
			}

			// An argument may also be a list with commas, like the value of --server.
			addresses = userconf.SplitServers(strings.Join(addresses, ","))
			enrollment := &join.Enrollment{Addresses: addresses, Dial: agent.Dial()}
			if err := enrollment.ParseFlags(token, checksums); err != nil {
				return wrongUsage(err.Error(), "")
			}

			ctx, cancel := a.withTimeout(cmd.Context())
			defer cancel()
			if out != "" {
				return a.joinForPipeline(ctx, enrollment, user, out)
			}
			return a.joinAsContext(ctx, enrollment, user)
		},
	}

	f := cmd.Flags()
	f.StringVar(&user, "user", "", "name of the user (required)")
	f.StringVar(&token, "token", "", "token for this user (required, or --token-file)")
	f.StringVar(&tokenFile, "token-file", "", "file with the token, or - for stdin")
	f.StringArrayVar(&checksums, "authority", nil, "checksum of the fabric's CA (required)")
	f.StringVar(&out, "out", "", "directory to write to, instead of adding a context")
	requireFlags(cmd, "user", "authority")
	cmd.MarkFlagsMutuallyExclusive("token", "token-file")
	return cmd
}

// joinForPipeline gets a certificate for user, writes it to dir, and prints how a pipeline uses it.
func (a *app) joinForPipeline(ctx context.Context, enrollment *join.Enrollment, user, dir string) error {
	server, tlsFiles, err := a.obtainCertificate(ctx, enrollment, user, dir)
	if err != nil {
		return err
	}

	members := a.fetchMembers(ctx, server, tlsFiles)
	servers := serverList(server, slices.Concat(enrollment.Addresses, members.Addresses))
	fmt.Fprintf(a.stderr, "In the pipeline, set FANOUT_SERVER=%s, and name these files in\nFANOUT_TLS_CERT, FANOUT_TLS_KEY and FANOUT_TLS_CA.\n",
		screen.Clean(servers))
	return nil
}

// joinAsContext gets a certificate for user, and writes it next to fanoutctl's configuration file. It adds a
// context to that file, a named entry with the addresses and the certificate, and makes it the current one.
func (a *app) joinAsContext(ctx context.Context, enrollment *join.Enrollment, user string) error {
	configPath := userconf.Path(a.env)
	if configPath == "" {
		return wrongUsage("HOME is not set, so there is no place for a context", "Choose a directory with --out.")
	}
	// Check the configuration file before the token is used up.
	if _, err := userconf.Load(configPath); err != nil {
		return &advice.Error{What: err.Error(), Hint: "Fix the file, or delete it.", Err: err}
	}

	// The name includes the start of the CA's checksum, so that each fabric gets its own directory.
	dir := filepath.Join(filepath.Dir(configPath), "users", fmt.Sprintf("%s-%.4x", user, enrollment.Authorities[0]))
	server, tlsFiles, err := a.obtainCertificate(ctx, enrollment, user, dir)
	if err != nil {
		return err
	}

	// The context keeps the given addresses that are not a member's, such as a forwarded port, because only
	// the user knows them. The members' addresses go into a cache instead, which forgets removed members.
	members := a.fetchMembers(ctx, server, tlsFiles)
	var extraAddresses []string
	for _, addr := range enrollment.Addresses {
		if !slices.Contains(members.Addresses, addr) {
			extraAddresses = append(extraAddresses, addr)
		}
	}

	joined := userconf.Context{Server: serverList(server, extraAddresses), TLS: tlsFiles}
	preferredName := cmp.Or(strings.TrimLeft(user, "._-"), "user") // a context's name can't start with these
	name, err := a.addCurrentContext(preferredName, joined)
	if err != nil {
		return err
	}
	userconf.MembersOf(configPath, name, joined).Store(members)

	fmt.Fprintf(a.stderr, "The current context is now %s, at %s. Try: fanoutctl tree\n", name, server)
	return nil
}

// obtainCertificate exchanges the token for a certificate, writes that to dir, and prints a description of it.
// server is the address of the agent that has answered.
func (a *app) obtainCertificate(
	ctx context.Context, enrollment *join.Enrollment, user, dir string,
) (server string, _ userconf.TLS, err error) {
	server, err = enrollment.EnrollUser(ctx, user, dir)
	if errors.Is(err, join.ErrNoAnswer) {
		return "", userconf.TLS{}, &advice.Error{
			What: err.Error(),
			Hint: "Run the same command again when an agent can be reached.",
			Err:  err,
		}
	}
	if err != nil {
		return "", userconf.TLS{}, err
	}

	doc, err := describeCertificate(dir)
	if err != nil {
		return "", userconf.TLS{}, err
	}
	if err := a.print(doc); err != nil {
		return "", userconf.TLS{}, err
	}

	_, domain, _ := identity.ParseID(doc.ID)
	return server, userconf.TLS{Cert: doc.Cert, Key: doc.Key, CA: doc.CA, TrustDomain: domain}, nil
}

// fetchMembers returns the addresses of the members of the group that the agent at server belongs to. The
// result is empty if the agent can't be reached or does not report them.
func (a *app) fetchMembers(ctx context.Context, server string, files userconf.TLS) userconf.Members {
	c, err := a.connectTo(target{servers: client.Addresses{{HostPort: server}}, tls: files})
	if err != nil {
		return userconf.Members{}
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(ctx, client.ConnectTimeout)
	defer cancel()
	v, _ := c.Version(ctx, &adminv1.VersionRequest{Members: true})
	return userconf.Members{Group: v.GetGroup(), Addresses: v.GetMemberAddresses()}
}

// serverList joins first and others into a value for --server, without duplicates.
func serverList(first string, others []string) string {
	list := []string{first}
	for _, addr := range others {
		if !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	return strings.Join(list, ",")
}
