package harborsetup

import (
	"context"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/config"
)

// PasswordVariable is the environment variable with the password of an administrator of Harbor.
const PasswordVariable = "FANOUT_HARBOR_PASSWORD"

// Request holds the flags with which the user asks "init" or "join" to set up Harbor.
type Request struct {
	Wanted       bool   // --harbor-setup is set
	Username     string // the name of an administrator of Harbor
	PasswordFile string // the file with the administrator's password

	// Env returns the value of an environment variable.
	Env func(name string) string
	// Ask asks the user for a password. It is nil if there is no terminal.
	Ask func(ctx context.Context, question string) (string, error)
}

// FlagSet is the part of a command's flags that a Request needs.
type FlagSet interface {
	BoolVar(p *bool, name string, value bool, usage string)
	StringVar(p *string, name, value, usage string)
}

// AddFlags adds the flags of the request to a command.
func (r *Request) AddFlags(f FlagSet) {
	f.BoolVar(&r.Wanted, "harbor-setup", false,
		"create the agent's account in the Harbor of --registry, and at headquarters its webhooks")
	f.StringVar(&r.Username, "harbor-username", "admin", "with --harbor-setup: name of an administrator of Harbor")
	f.StringVar(&r.PasswordFile, "harbor-password-file", "",
		"with --harbor-setup: file with the administrator's password (default: $"+PasswordVariable+", or you are asked)")
}

// Check returns an error if the flags contradict each other, or contradict reg, the settings of the site's
// registry. isFlagSet reports whether the user has set a flag.
func (r *Request) Check(reg config.Registry, isFlagSet func(flag string) bool) error {
	if !r.Wanted {
		for _, flag := range []string{"harbor-username", "harbor-password-file"} {
			if isFlagSet(flag) {
				return usageError("--"+flag+" needs --harbor-setup", "Add --harbor-setup to create the agent's account in Harbor.")
			}
		}
		return nil
	}

	// In place of an address, reg.URL can be "none" for no registry, or "embedded" for the agent's built-in one.
	switch {
	case reg.URL == "none" || reg.Type == "none":
		return usageError("--harbor-setup is not for a witness or a standby, which has no registry", "Leave the flag out.")
	case reg.URL == "" || reg.URL == "embedded":
		return usageError("--harbor-setup needs the address of a Harbor", "Set it, as in: --registry https://harbor.example.com")
	case reg.Type != "" && reg.Type != registry.TypeHarbor:
		return usageError("--harbor-setup needs a Harbor, but the registry's type is "+reg.Type, "Leave out the flag or the type.")
	case reg.Username != "" || reg.PasswordFile != "":
		return usageError("--harbor-setup creates the agent's account, so it can't be used with --registry-username or --registry-password-file",
			"Leave them out, also in --settings. For the administrator's login, use --harbor-username and --harbor-password-file.")
	}
	return nil
}

// Address returns the address at which to look for the registry. If a setup is requested, it adds "https://"
// to a url without a scheme. That prevents the fallback to HTTP, which would send the administrator's password
// without TLS.
func (r *Request) Address(url string) string {
	if r.Wanted && !strings.Contains(url, "://") {
		return "https://" + url
	}
	return url
}

// password returns the administrator's password for the Harbor at url. It takes it from the password file,
// from the environment or from the terminal, in that order. It returns "" if none of these is available.
func (r *Request) password(ctx context.Context, url string) (string, error) {
	if r.PasswordFile != "" {
		text, err := files.ReadFile(r.PasswordFile)
		if err != nil {
			return "", fmt.Errorf("--harbor-password-file: %w", err)
		}
		return textfile.Value(text), nil
	}

	if password := r.Env(PasswordVariable); password != "" {
		return password, nil
	}

	if r.Ask == nil {
		return "", nil
	}
	return r.Ask(ctx, "Password of "+r.Username+" at "+url)
}

// usageError returns the error for a command line that is wrong.
func usageError(what, hint string) error {
	return &advice.Error{What: what, Hint: hint, Usage: true}
}
