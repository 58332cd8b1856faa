package main

import (
	"crypto/ed25519"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/upgrade/layout"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) upgradeCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "upgrade",
		Short: "Sign builds with which fanout upgrades itself",
		Long: `Sign a build of fanout, so that sites can upgrade to it through the tree. These commands only work on local
files and don't connect to an agent. To start the upgrade, push the build and run "fanoutctl promote".

Create the keys with openssl, on a machine that has no agent, and keep the private key there. A site accepts
builds only after its owner has installed the public key, with --upgrade-key of "fanoutctl init" or "fanoutd join".`,
		Example: `  openssl genpkey -algorithm ed25519 -out upgrade.key
  openssl pkey -in upgrade.key -pubout -out upgrade.pub
  fanoutctl upgrade sign dist/upgrade --key upgrade.key`,
	}, a.upgradeSignCommand(), a.upgradeVerifyCommand(), a.upgradeEndorseCommand())
}

func (a *app) upgradeSignCommand() *cobra.Command {
	var (
		keyFile      string
		endorsements []string
	)
	cmd := &cobra.Command{
		Use:   "sign DIR --key FILE",
		Short: "Sign a build for upgrades",
		Long: `Check the build in DIR, which "make package" writes to dist/upgrade, and add a signature to it. The command
can be repeated. Another key adds another signature, and a site needs only one of them.

If the sites don't have the public key yet, add the result of "fanoutctl upgrade endorse" with --endorsement.`,
		Example: `  fanoutctl upgrade sign dist/upgrade --key upgrade.key
  openssl pkey -in encrypted.key | fanoutctl upgrade sign dist/upgrade --key -
  fanoutctl upgrade sign dist/upgrade --key new.key --endorsement new.endorsement`,
		Args:              argsBetween(1, 1, "one DIR"),
		ValidArgsFunction: completeFiles,
		RunE: func(_ *cobra.Command, args []string) error {
			if err := checkStdinOnce(append([]string{keyFile}, endorsements...)); err != nil {
				return err
			}
			return a.signBuild(args[0], keyFile, endorsements)
		},
	}

	cmd.Flags().StringVar(&keyFile, "key", "", "file with the private key, or - for stdin (required)")
	cmd.Flags().StringArrayVar(&endorsements, "endorsement", nil, "file in which an older key endorses a newer one; can be repeated")
	requireFlags(cmd, "key")
	return cmd
}

// signBuild implements "upgrade sign". After an error, the build in dir is unchanged.
func (a *app) signBuild(dir, keyFile string, endorsementFiles []string) error {
	key, err := a.readPrivateUpgradeKey(keyFile)
	if err != nil {
		return err
	}
	build, err := layout.Read(dir)
	if err != nil {
		return &advice.Error{
			What: dir + " can't be signed: " + err.Error(),
			Hint: `Name an intact copy of dist/upgrade, or run "make package" again.`,
			Err:  err,
		}
	}

	if err := build.Sign(key); err != nil {
		return fmt.Errorf("%s can't be signed: %w", dir, err)
	}
	if err := a.addEndorsements(build, endorsementFiles); err != nil {
		return err
	}
	if err := layout.Save(dir, build); err != nil {
		return fmt.Errorf("saving the signature in %s: %w", dir, err)
	}

	return a.print(signedBuild{
		SchemaVersion: view.SchemaVersion,
		Dir:           dir,
		Version:       build.Version,
		Platforms:     slices.Sorted(maps.Keys(build.Programs)),
		Key:           upgrade.IDOf(key.Public().(ed25519.PublicKey)).String(),
		Signatures:    len(build.Envelope.Signatures),
		Endorsements:  len(build.Endorsements),
		Ref:           upgraderef.Repository + ":" + build.Version,
	})
}

// addEndorsements adds the endorsements in some files to a signed build. Each must lead to one of its signatures.
func (a *app) addEndorsements(build *upgrade.Build, names []string) error {
	endorsed := make(upgrade.Keys, len(names))
	for i, name := range names {
		document, err := a.readInput(name)
		if err != nil {
			return fmt.Errorf("--endorsement: %w", err)
		}
		endorsed[i], err = build.AddEndorsement(document)
		if err != nil {
			return fmt.Errorf("--endorsement %s: %w", name, err)
		}
	}

	// The links of a chain may come in any order, so they are checked only when the build has all of them.
	for i, key := range endorsed {
		if build.Verify(upgrade.Keys{key}) != nil {
			return &advice.Error{
				What: fmt.Sprintf("--endorsement %s endorses key %s, which leads to no signature of the build", names[i], upgrade.IDOf(key)),
				Hint: "Sign with that key, or add the endorsement in which it endorses the signing key.",
			}
		}
	}
	return nil
}

// signedBuild is the document that "upgrade sign" prints.
type signedBuild struct {
	SchemaVersion int      `json:"schemaVersion"`
	Dir           string   `json:"dir"`
	Version       string   `json:"version"`
	Platforms     []string `json:"platforms"`
	// Key is the ID of the key that the command has used.
	Key string `json:"key"`
	// Signatures and Endorsements include those that the build had before.
	Signatures   int `json:"signatures"`
	Endorsements int `json:"endorsements"`
	// Ref is the name under which the build is to be pushed.
	Ref string `json:"ref"`
}

// Text describes the build, and the commands that start an upgrade to it.
func (b signedBuild) Text(view.Style) string {
	var text strings.Builder
	platforms := screen.Clean(strings.Join(b.Platforms, ", "))
	fmt.Fprintf(&text, "Signed version %s for %s with key %s.\n", b.Version, platforms, b.Key)
	if b.Signatures > 1 || b.Endorsements > 0 {
		fmt.Fprintf(&text, "Signatures: %d. Endorsements: %d.\n", b.Signatures, b.Endorsements)
	}

	text.WriteString("\nPush it to the registry of headquarters, and promote it:\n")
	fmt.Fprintf(&text, "  skopeo copy %s docker://REGISTRY/%s\n", phrase.ShellQuote("oci:"+b.Dir), b.Ref)
	fmt.Fprintf(&text, "  fanoutctl promote %s --plan PLAN\n", b.Ref)
	return text.String()
}

func (a *app) upgradeEndorseCommand() *cobra.Command {
	var keyFile string
	cmd := &cobra.Command{
		Use:   "endorse NEW_PUBLIC_KEY --key FILE",
		Short: "Let a key that the sites have endorse a new key",
		Long: `Print a document in which the key of --key endorses the public key in the file NEW_PUBLIC_KEY. Sites that
have the first key then accept each build that is signed with the new key and carries this document. Add it
with "fanoutctl upgrade sign --endorsement".

The document is not secret. It does not expire, and the first key stays valid.`,
		Example:           `  fanoutctl upgrade endorse new.pub --key upgrade.key > new.endorsement`,
		Args:              argsBetween(1, 1, "one NEW_PUBLIC_KEY"),
		ValidArgsFunction: completeFiles,
		RunE: func(_ *cobra.Command, args []string) error {
			if err := checkStdinOnce([]string{keyFile, args[0]}); err != nil {
				return err
			}
			return a.endorseKey(args[0], keyFile)
		},
	}

	cmd.Flags().StringVar(&keyFile, "key", "", "file with the private key that endorses, or - for stdin (required)")
	requireFlags(cmd, "key")
	return cmd
}

// endorseKey implements "upgrade endorse".
func (a *app) endorseKey(newKeyFile, keyFile string) error {
	data, err := a.readInput(newKeyFile)
	if err != nil {
		return fmt.Errorf("reading the new key: %w", err)
	}
	newKeys, err := upgrade.ParseKeys(data)
	if err != nil {
		return fmt.Errorf("%s: %w", newKeyFile, err)
	}
	if len(newKeys) > 1 {
		return fmt.Errorf("%s has %d keys: name a file that has only the new one", newKeyFile, len(newKeys))
	}

	key, err := a.readPrivateUpgradeKey(keyFile)
	if err != nil {
		return err
	}
	if newKeys[0].Equal(key.Public()) {
		return fmt.Errorf("%s is the public half of --key: give --key the older key, which the sites have", newKeyFile)
	}

	document, err := upgrade.Endorse(key, newKeys[0])
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(a.stdout, "%s\n", document)
	return err
}

// readPrivateUpgradeKey reads the key that --key names.
func (a *app) readPrivateUpgradeKey(name string) (ed25519.PrivateKey, error) {
	data, err := a.readInput(name)
	if err != nil {
		return nil, fmt.Errorf("--key: %w", err)
	}
	key, err := upgrade.ParsePrivateKey(data)
	if err != nil {
		return nil, fmt.Errorf("--key %s: %w", name, err)
	}
	return key, nil
}

// checkStdinOnce returns a usage error if several of the file names stand for stdin.
func checkStdinOnce(names []string) error {
	first := slices.Index(names, "-")
	if first >= 0 && slices.Contains(names[first+1:], "-") {
		return wrongUsage(`only one file can be "-"`, "Give the other ones by their names.")
	}
	return nil
}
