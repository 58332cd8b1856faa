package userconf

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/files"
)

// Login contains the tokens of a login with OpenID Connect, and the settings to renew them. It is valid for
// the agents of one trust domain, which is the name of a fabric in its certificates. Its tokens are sent to no
// other agents.
type Login struct {
	Issuer       string `json:"issuer"`
	ClientID     string `json:"clientID"`
	ClientSecret string `json:"clientSecret,omitempty"`
	CAFile       string `json:"caFile,omitempty"`
	IDToken      string `json:"idToken"`
	RefreshToken string `json:"refreshToken,omitempty"`
}

// LoginPath returns the path of the file with the login for a trust domain. It returns "" if there is no
// configuration directory, or if trustDomain can't be part of a file name.
func LoginPath(env func(string) string, trustDomain string) string {
	path := Path(env)
	if path == "" || trustDomain == "" || filepath.Base(trustDomain) != trustDomain {
		return ""
	}
	return filepath.Join(filepath.Dir(path), "login-"+trustDomain+".json")
}

// LoadLogin reads a login from a file. It returns nil and no error if there is no login.
func LoadLogin(path string) (*Login, error) {
	b, err := files.ReadFile(path)
	if path == "" || errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("reading the login: %w", err)
	}

	l := &Login{}
	if err := json.Unmarshal(b, l); err != nil {
		return nil, fmt.Errorf("reading the login: %s is damaged: %w", path, err)
	}
	return l, nil
}

// Save writes the login atomically to a file that only its owner can read.
func (l *Login) Save(path string) error {
	if path == "" {
		return errors.New("writing the login: neither XDG_CONFIG_HOME nor HOME is set")
	}

	b, err := json.MarshalIndent(l, "", "  ")
	if err == nil {
		err = replaceFile(path, append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("writing the login: %w", err)
	}
	return nil
}

// LockLogin blocks until no other process renews the login, and takes the lock. The lock is needed because a
// refresh token can be used only once.
func LockLogin(path string) (unlock func(), err error) {
	f, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := lockFile(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() { _ = f.Close() }, nil
}

// RemoveLogin removes a login, and reports whether there was one.
func RemoveLogin(path string) (bool, error) {
	err := os.Remove(path)
	if path == "" || errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	_ = os.Remove(path + ".lock")
	return err == nil, err
}
