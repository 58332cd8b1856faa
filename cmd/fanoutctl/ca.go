package main

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/duration"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) caCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "ca",
		Short: "Create certificates with a small certificate authority (CA)",
		Long: `Create the certificates (SPIFFE IDs) that agents and users authenticate with, if you don't have
SPIRE, cert-manager or Vault. These commands only work on local files, except revoke, unrevoke and
"rotate --finish", which connect to an agent of headquarters.`,
		Example: `  fanoutctl ca init --dir ./ca --trust-domain example.com
  fanoutctl ca issue --ca-dir ./ca --group hq --site hq-a --out ./hq-a
  fanoutctl ca issue --ca-dir ./ca --user alice --out ./alice --ttl 30d`,
	}, a.caInitCommand(), a.caIssueCommand(), a.caRotateCommand(),
		a.caRevokeCommand(false /* undo */), a.caRevokeCommand(true /* undo */))
}

func (a *app) caInitCommand() *cobra.Command {
	var dir, trustDomain string
	var ifMissing bool
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Create a certificate authority",
		Long: `Create ca.crt and ca.key in a directory. An existing CA is never overwritten.

Keep ca.key secret: anyone who has it can impersonate any agent or user. Agents need it only if they
issue certificates, which those at headquarters do with authority.dir.`,
		Example:           `  fanoutctl ca init --dir ./ca --trust-domain example.com`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(*cobra.Command, []string) error {
			err := identity.InitCA(dir, trustDomain)
			keepsExisting := ifMissing && errors.Is(err, identity.ErrExists)
			if err != nil && !keepsExisting {
				return err
			}

			authority, err := identity.LoadAuthority(dir, trustDomain)
			if err != nil {
				return err
			}
			cert := filepath.Join(dir, identity.CACertFile)
			// This is the expiry of the CA's own certificate.
			end := authority.Certificates()[0].NotAfter.UTC()
			return a.print(view.Certificate{
				SchemaVersion: view.SchemaVersion,
				ID:            "spiffe://" + trustDomain,
				Cert:          cert,
				Key:           filepath.Join(dir, identity.CAKeyFile),
				CA:            cert,
				NotAfter:      &end,
			})
		},
	}

	cmd.Flags().StringVar(&dir, "dir", "", "directory to write to (required)")
	// This flag hides the global --trust-domain, which is the trust domain that the agent is expected to have.
	cmd.Flags().StringVar(&trustDomain, "trust-domain", "", "trust domain of the fabric, such as example.com (required)")
	cmd.Flags().BoolVar(&ifMissing, "if-missing", false, "keep the CA that the directory has already")
	requireFlags(cmd, "dir", "trust-domain")
	return cmd
}

func (a *app) caIssueCommand() *cobra.Command {
	var (
		caDir, out string
		id         identity.ID
		ttl        validityValue
		dns        []string
		ips        []net.IP
	)
	cmd := &cobra.Command{
		Use:   "issue",
		Short: "Issue a certificate for a site or a user",
		Long: `Write tls.crt, tls.key and ca.crt for one site (--group and --site) or one user (--user). To renew
a certificate, issue it again to the same directory; agents reload the files automatically.`,
		Example: `  fanoutctl ca issue --ca-dir ./ca --group hq/guangdong --site gd-a --out ./gd-a
  fanoutctl ca issue --ca-dir ./ca --user alice --ttl 30d --out ~/.config/fanout/alice`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(*cobra.Command, []string) error {
			if err := id.Validate(); err != nil {
				return &advice.Error{
					What:  err.Error(),
					Hint:  "Use --group and --site for an agent, or --user for a user.",
					Usage: true,
					Err:   err,
				}
			}

			opts := identity.IssueOptions{
				TTL:    time.Duration(ttl),
				DNS:    dns,
				IPs:    ips,
				OutDir: out,
			}
			if err := identity.Issue(caDir, id, opts); err != nil {
				return err
			}

			doc, err := describeCertificate(out)
			if err != nil {
				return err
			}
			return a.print(doc)
		},
	}

	f := cmd.Flags()
	f.StringVar(&caDir, "ca-dir", "", "directory of the CA (required)")
	f.StringVar(&id.Group, "group", "", "path of the site's group, such as hq/guangdong")
	f.StringVar(&id.Site, "site", "", "name of the site")
	f.StringVar(&id.User, "user", "", "name of the user")
	f.Var(&ttl, "ttl", "validity, such as 90d or 12h (default 365d)")
	f.StringSliceVar(&dns, "dns", nil, "additional DNS names, for clients that check them")
	f.IPSliceVar(&ips, "ip", nil, "additional IP addresses")
	f.StringVar(&out, "out", "", "directory to write to (required)")
	requireFlags(cmd, "ca-dir", "out")
	markExclusive(cmd, "site", "user")
	return cmd
}

// describeCertificate loads the certificate, its key and the CA from dir, and returns a document that
// describes them.
func describeCertificate(dir string) (view.Certificate, error) {
	paths := identity.Files{
		Cert: filepath.Join(dir, identity.CertFile),
		Key:  filepath.Join(dir, identity.KeyFile),
		CA:   filepath.Join(dir, identity.CACertFile),
	}
	source, err := identity.Load(paths, nil /* logger */)
	if err != nil {
		return view.Certificate{}, err
	}

	uri, err := source.ID().URI(source.TrustDomain())
	end := source.NotAfter().UTC()
	return view.Certificate{
		SchemaVersion: view.SchemaVersion,
		ID:            uri,
		Cert:          paths.Cert,
		Key:           paths.Key,
		CA:            paths.CA,
		NotAfter:      &end,
	}, err
}

// requireFlags marks flags of cmd as required. It panics if one of them does not exist.
func requireFlags(cmd *cobra.Command, names ...string) {
	for _, name := range names {
		if err := cmd.MarkFlagRequired(name); err != nil {
			panic(err)
		}
	}
}

// validityValue is the pflag.Value for the validity of a certificate: a positive duration, which may be given
// in days.
type validityValue time.Duration

func (d *validityValue) Type() string { return "duration" }

func (d *validityValue) String() string {
	if *d == 0 {
		return "" // With an empty string, the help prints no default.
	}
	return time.Duration(*d).String()
}

func (d *validityValue) Set(s string) error {
	v, err := duration.Parse(s)
	if err != nil || v <= 0 {
		return fmt.Errorf("%q is not a valid duration, such as 90d or 12h", s)
	}
	*d = validityValue(v)
	return nil
}
