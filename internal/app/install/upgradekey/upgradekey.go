// Package upgradekey installs the public keys with which a machine's owner allows upgrades through the tree. It
// implements --upgrade-key of "fanoutctl init" and "fanoutd join".
//
// It only ever adds keys. The launcher verifies the final version at each start, so removing the key that has signed
// it would keep the agent from starting.
package upgradekey

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/upgrade"
)

// FlagHelp describes the flag --upgrade-key.
const FlagHelp = "file with a public key whose builds may upgrade this site through the tree; needs root"

// mode lets the agent read the keys, and lets only root change them.
const mode = 0o644

// Request has the keys that the user wants to install. The zero value has none, and its methods do nothing.
type Request struct {
	keys upgrade.Keys
	// target is the path of the machine's file of keys.
	target string
	isRoot bool
}

// Read parses the file that --upgrade-key names. An empty name gives the zero Request.
func Read(name string) (Request, error) {
	if name == "" {
		return Request{}, nil
	}
	data, err := files.ReadFile(name)
	if err != nil {
		return Request{}, fmt.Errorf("--upgrade-key: %w", err)
	}
	keys, err := upgrade.ParseKeys(data)
	if err != nil {
		return Request{}, fmt.Errorf("--upgrade-key %s: %w", name, err)
	}

	// ParseKeys skips what is not valid PEM, but the user expects each key of this file to work.
	if bytes.Count(textfile.DecodeByMark(data), []byte("-----BEGIN")) != len(keys) {
		return Request{}, fmt.Errorf("--upgrade-key %s: one of its keys is damaged: "+
			"write it again with 'openssl pkey -in KEY -pubout'", name)
	}
	return Request{keys: keys, target: upgrade.KeysFile, isRoot: os.Geteuid() == 0}, nil
}

// Check returns an error if Install would refuse. It changes nothing.
func (r Request) Check() error {
	_, err := r.newContent()
	return err
}

// Install adds the keys that the machine lacks. It returns a note for the user, which is empty if nothing has changed.
func (r Request) Install() (note string, err error) {
	content, err := r.newContent()
	if err != nil || content == nil {
		return "", err
	}
	if err := atomicfile.Replace(r.target, content, mode); err != nil {
		return "", fmt.Errorf("--upgrade-key: %s can't be written: %w; correct that, and run the command again", r.target, err)
	}

	installed, _ := upgrade.ParseKeys(content) // newContent has checked it.
	var ids []string
	for _, id := range installed.IDs() {
		ids = append(ids, id.String())
	}
	return "This machine accepts upgrades that are signed by key " + strings.Join(ids, " or ") + ": see " + r.target + ".", nil
}

// newContent returns what Install must write, or nil if the machine's file needs no change.
func (r Request) newContent() ([]byte, error) {
	if len(r.keys) == 0 {
		return nil, nil
	}
	current, err := readInstalled(r.target)
	if err != nil {
		return nil, fmt.Errorf("--upgrade-key: %w", err)
	}

	all := current.keys
	for _, key := range r.keys {
		isSame := func(other ed25519.PublicKey) bool { return key.Equal(other) }
		if !slices.ContainsFunc(all, isSame) {
			all = append(all, key)
		}
	}
	missing := all[len(current.keys):]
	if len(missing) == 0 && current.isReadable {
		return nil, nil
	}
	if !r.isRoot {
		return nil, fmt.Errorf("--upgrade-key: only root can write %s: run the command as root", r.target)
	}

	// The new keys are appended, so that the owner's comments stay.
	content := slices.Concat(current.text, missing.PEM())
	if _, err := upgrade.ParseKeys(content); err != nil {
		return nil, fmt.Errorf("--upgrade-key: %s can't take the key, because then %w: remove keys that are no longer used", r.target, err)
	}
	return content, nil
}

// installedFile describes the machine's file of keys. It is the zero value if there is none.
type installedFile struct {
	keys upgrade.Keys
	// text is the content in UTF-8. It is empty, or ends with a newline.
	text []byte
	// isReadable means that all users can read the file, including the agent.
	isReadable bool
}

func readInstalled(path string) (installedFile, error) {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return installedFile{}, nil
	}
	if err != nil {
		return installedFile{}, err
	}
	if !info.Mode().IsRegular() {
		return installedFile{}, fmt.Errorf("%s is not a regular file: replace it by one with the same keys", path)
	}

	// Keeping a key that another user may have written would give it the approval of root.
	othersCanWrite := info.Mode().Perm()&0o022 != 0
	if othersCanWrite || !belongsToRoot(info) {
		return installedFile{}, fmt.Errorf("users other than root can change %[1]s: check that it has only your keys, "+
			"and run 'chown root: %[1]s && chmod 644 %[1]s'", path)
	}

	data, err := files.ReadFile(path)
	if err != nil {
		return installedFile{}, err
	}
	text := bytes.TrimSpace(textfile.DecodeByMark(data))
	if len(text) == 0 {
		return installedFile{}, nil
	}
	keys, err := upgrade.ParseKeys(text)
	if err != nil {
		return installedFile{}, fmt.Errorf("repair or remove %s first: %w", path, err)
	}
	return installedFile{keys: keys, text: append(text, '\n'), isReadable: info.Mode().Perm()&0o004 != 0}, nil
}
