package main

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/trust"
	"github.com/fanout-io/fanout/pkg/view"
)

// These are the names of the key files. Headquarters signs its records with the signing key. The root key signs the list
// of valid signing keys, so sites need only the public root key to verify a record.
const (
	// rootKeyFile has the private root key, which is kept offline.
	rootKeyFile = "root.key"
	// rootPublicFile has the public root key, for trust.root in the configuration of all sites.
	rootPublicFile = "root.pub"
	// signingKeyFile has the private signing key and the signed list, for trust.key at headquarters.
	signingKeyFile = "signing.key"
)

const (
	// defaultKeysTTL is how long a list of signing keys is valid without --ttl.
	defaultKeysTTL = 2 * 365 * 24 * time.Hour
	// maxOldSigningKeys is how many earlier signing keys stay valid after a rotation.
	maxOldSigningKeys = 4
)

// signingKeySet has the keys that "trust rotate", "trust retire" and "trust renew" work on.
type signingKeySet struct {
	// current is the key with which headquarters signs.
	current ed25519.PrivateKey
	// valid has the public keys whose signatures the sites accept, the newest first.
	valid []ed25519.PublicKey
}

// keyChange returns the keys that replace old.
type keyChange func(old signingKeySet) (signingKeySet, error)

// rotateKeys is the keyChange of "trust rotate". It creates a new signing key, and keeps the latest old ones valid.
func rotateKeys(old signingKeySet) (signingKeySet, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return signingKeySet{}, err
	}
	kept := old.valid[:min(len(old.valid), maxOldSigningKeys)]
	return signingKeySet{current: private, valid: append([]ed25519.PublicKey{public}, kept...)}, nil
}

// retireKeys is the keyChange of "trust retire". Only the current signing key stays valid.
func retireKeys(old signingKeySet) (signingKeySet, error) {
	public := old.current.Public().(ed25519.PublicKey)
	return signingKeySet{current: old.current, valid: []ed25519.PublicKey{public}}, nil
}

// renewKeys is the keyChange of "trust renew". The keys stay the same, and their list only gets a later expiry.
func renewKeys(old signingKeySet) (signingKeySet, error) {
	return old, nil
}

func (a *app) trustCommand() *cobra.Command {
	changeCommand := func(use, short, long string, change keyChange) *cobra.Command {
		return a.trustFileCommand(use, short, long, func(dir string, ttl time.Duration) (view.SigningKeys, error) {
			return changeKeys(dir, ttl, change)
		})
	}

	return parentCommand(&cobra.Command{
		Use:   "trust",
		Short: "Create the keys with which headquarters signs its records",
		Long: `Create and change the keys for signed records, so that no group between headquarters and a site can
change which images the site has. These commands only work on local files and don't connect to an agent.

Run them on a machine that has no agent, and keep root.key there: anyone who has it can sign for
headquarters.`,
		Example: `  fanoutctl trust init --dir ./trust
  fanoutctl trust rotate --dir ./trust`,
	},
		a.trustFileCommand("init", "Create a root key and a signing key",
			`Create three files in a directory. Existing ones are never overwritten:

  root.key     private root key; keep it offline
  root.pub     for trust.root in the configuration of every site
  signing.key  for trust.key in the configuration of headquarters' agents, and of no others`, createKeys),
		changeCommand("rotate", "Create a new signing key; the old ones stay valid",
			`Write a new signing key to signing.key. Copy the file to all agents of headquarters; they read it again by
themselves. When all have it, and no site is offline, run fanoutctl trust retire.`,
			rotateKeys),
		changeCommand("retire", "Make all signing keys invalid except the newest",
			`Remove the older signing keys from the list in signing.key. Copy the file to all agents of headquarters.
Records that were signed with older keys are signed again by themselves.`,
			retireKeys),
		changeCommand("renew", "Extend the validity of the signing keys",
			`Sign the list of keys in signing.key again, with a later expiry. Copy the file to all agents of headquarters.`,
			renewKeys))
}

// trustFileCommand builds a subcommand of "trust" that calls run with the values of --dir and --ttl, and prints the result.
func (a *app) trustFileCommand(
	use, short, long string, run func(dir string, ttl time.Duration) (view.SigningKeys, error),
) *cobra.Command {
	var (
		dir string
		ttl validityValue
	)
	cmd := &cobra.Command{
		Use:               use,
		Short:             short,
		Long:              long,
		Example:           "  fanoutctl trust " + use + " --dir ./trust",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(*cobra.Command, []string) error {
			if ttl == 0 {
				ttl = validityValue(defaultKeysTTL)
			}
			keys, err := run(dir, time.Duration(ttl))
			if err != nil {
				return err
			}
			return a.print(keys)
		},
	}

	cmd.Flags().StringVar(&dir, "dir", "", "directory of the keys (required)")
	cmd.Flags().Var(&ttl, "ttl", "validity of the signing keys, such as 365d (default 730d)")
	requireFlags(cmd, "dir")
	return cmd
}

// createKeys runs "trust init": it creates a root key and a signing key, and writes the three key files to
// dir. It fails if one of the files exists.
func createKeys(dir string, ttl time.Duration) (view.SigningKeys, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return view.SigningKeys{}, err
	}
	for _, name := range []string{rootKeyFile, rootPublicFile, signingKeyFile} {
		if _, err := os.Lstat(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
			return view.SigningKeys{}, &advice.Error{
				What: filepath.Join(dir, name) + " exists; it is not overwritten",
				Hint: "To replace the signing key, run fanoutctl trust rotate.",
				Err:  err,
			}
		}
	}

	rootPublic, rootKey, err := ed25519.GenerateKey(nil)
	if err != nil {
		return view.SigningKeys{}, err
	}
	signingPublic, signingKey, err := ed25519.GenerateKey(nil)
	if err != nil {
		return view.SigningKeys{}, err
	}

	if err := writeRootKey(dir, rootKey, rootPublic); err != nil {
		return view.SigningKeys{}, err
	}

	// The list has the valid signing keys, and expires at Ends. Its version grows with each change.
	keyList := &trust.Document{Version: 1, Ends: time.Now().Add(ttl), Keys: []ed25519.PublicKey{signingPublic}}
	return writeSigningKey(dir, rootKey, signingKey, keyList)
}

// writeRootKey writes the private and the public root key to their files in dir. Everybody may read the public one.
func writeRootKey(dir string, private ed25519.PrivateKey, public ed25519.PublicKey) error {
	encodedPrivate, err := trust.EncodePrivate(private, nil)
	if err != nil {
		return err
	}
	encodedPublic, err := trust.EncodePublic(public)
	if err != nil {
		return err
	}

	publicPath := filepath.Join(dir, rootPublicFile)
	return errors.Join(
		writeKeyFile(filepath.Join(dir, rootKeyFile), encodedPrivate),
		writeKeyFile(publicPath, encodedPublic),
		os.Chmod(publicPath, 0o644),
	)
}

// changeKeys applies change to the signing keys in dir. It signs the new list with the root key, valid for ttl, and
// replaces the file of the signing key.
func changeKeys(dir string, ttl time.Duration, change keyChange) (view.SigningKeys, error) {
	rootKey, err := readRootKey(dir)
	if err != nil {
		return view.SigningKeys{}, err
	}
	signingKey, oldList, err := readSigningKey(dir, rootKey.Public().(ed25519.PublicKey))
	if err != nil {
		return view.SigningKeys{}, err
	}

	keys, err := change(signingKeySet{current: signingKey, valid: slices.Clone(oldList.Keys)})
	if err != nil {
		return view.SigningKeys{}, err
	}
	newList := &trust.Document{Version: oldList.Version + 1, Ends: time.Now().Add(ttl), Keys: keys.valid}
	return writeSigningKey(dir, rootKey, keys.current, newList)
}

// readRootKey reads the private root key in dir.
func readRootKey(dir string) (ed25519.PrivateKey, error) {
	path := filepath.Join(dir, rootKeyFile)
	data, err := files.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("reading the root key: %w", err)
	}
	key, _, err := trust.DecodePrivate(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return key, nil
}

// readSigningKey reads the signing key in dir, and the list of valid keys from the same file. It returns an error
// unless the root key has signed that list.
func readSigningKey(dir string, rootPublic ed25519.PublicKey) (ed25519.PrivateKey, *trust.Document, error) {
	path := filepath.Join(dir, signingKeyFile)
	data, err := files.ReadFile(path)
	if err != nil {
		return nil, nil, fmt.Errorf("reading the signing key: %w", err)
	}

	_, _, keyList, err := trust.DecodeSigning([]ed25519.PublicKey{rootPublic}, data)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", path, err)
	}
	key, _, err := trust.DecodePrivate(data)
	if err != nil {
		return nil, nil, err
	}
	return key, keyList, nil
}

// writeSigningKey signs keyList with the root key, and writes it together with the signing key to dir. It returns the
// summary that the command prints.
func writeSigningKey(dir string, rootKey, signingKey ed25519.PrivateKey, keyList *trust.Document) (view.SigningKeys, error) {
	keyList.Ends = keyList.Ends.UTC().Truncate(time.Second)
	signedList, err := keyList.Sign(rootKey)
	if err != nil {
		return view.SigningKeys{}, err
	}

	data, err := trust.EncodePrivate(signingKey, signedList)
	if err != nil {
		return view.SigningKeys{}, err
	}
	path := filepath.Join(dir, signingKeyFile)
	if err := writeKeyFile(path, data); err != nil {
		return view.SigningKeys{}, err
	}

	doc := view.SigningKeys{
		SchemaVersion: view.SchemaVersion,
		Root:          filepath.Join(dir, rootPublicFile),
		Key:           path,
		Version:       keyList.Version,
		NotAfter:      keyList.Ends,
	}
	for _, k := range keyList.Keys {
		doc.Valid = append(doc.Valid, trust.KeyID(k))
	}
	return doc, nil
}

// writeKeyFile creates or replaces a file that only its owner can read.
func writeKeyFile(path string, data []byte) error {
	return replaceFile(path, func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	})
}
