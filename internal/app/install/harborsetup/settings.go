package harborsetup

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/files/yamledit"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// setting is a key of the agent's configuration, with its current value (have) and its desired value (want).
type setting struct{ section, key, have, want string }

// missingSettings compares the agent's current configuration with d, and returns the settings that differ.
func (d desiredConfig) missingSettings(have *config.Config) []setting {
	// d.url is in its clean form. Clean the current URL, too, so that another spelling is no difference.
	r := have.Registry
	if u, err := harbor.CleanURL(r.URL); err == nil {
		r.URL = u
	}

	all := []setting{
		{"registry", "type", r.Type, registry.TypeHarbor},
		{"registry", "url", r.URL, d.url},
		{"registry", "username", r.Username, d.username},
		{"registry", "passwordFile", r.PasswordFile, d.passwordFile},
		{"registry", "caFile", r.CAFile, d.caFile},
	}

	needsWebhooks := d.hookURL != ""
	changesListen := d.listen != "" && d.listen != have.HTTP.Listen
	if needsWebhooks && changesListen {
		// The agent has listened only on loopback, and must now accept Harbor's webhooks on all addresses. That
		// would expose the web page on the same port, since an empty pageFrom means "anywhere".
		all = append(all,
			setting{"http", "listen", have.HTTP.Listen, d.listen},
			setting{"http", "pageFrom", have.HTTP.PageFrom, cmp.Or(have.HTTP.PageFrom, "loopback")})
	}
	if needsWebhooks {
		all = append(all,
			setting{"webhook", "url", have.Webhook.URL, d.hookURL},
			setting{"webhook", "secretFile", have.Webhook.SecretFile, d.hookSecretFile})
	}

	return slices.DeleteFunc(all, func(x setting) bool { return x.have == x.want })
}

// formatSettings returns the desired values of settings as YAML lines for the configuration.
func formatSettings(settings []setting) string {
	var out strings.Builder
	for i, x := range settings {
		if i == 0 || x.section != settings[i-1].section {
			out.WriteString(x.section + ":\n")
		}
		value, _ := yaml.Marshal(x.want) // it never fails for a string
		fmt.Fprintf(&out, "  %s: %s", x.key, value)
	}
	return out.String()
}

// embeddedKeys are the keys of the section "registry" that only apply to the embedded registry.
var embeddedKeys = []string{"listen", "data", "gc", "tls", "auth"}

// editConfig returns the text of the agent's configuration with the settings applied. If the agent has used
// the embedded registry so far, the keys of that registry are removed, and returned in removed. The rest of
// the text stays as it is.
func (a agent) editConfig(settings []setting) (text string, removed []string, err error) {
	decoded, invalid := textfile.Decode(a.text)
	if invalid != nil {
		return "", nil, errors.New(invalid.Text)
	}
	text = string(decoded)

	if a.config.Registry.Type == "embedded" {
		if text, removed, err = removeEmbeddedKeys(text); err != nil {
			return "", nil, err
		}
	}

	for _, x := range settings {
		if text, err = yamledit.Set(text, x.section, x.key, x.want); err != nil {
			return "", nil, err
		}
	}
	return text, removed, nil
}

// removeEmbeddedKeys returns the text of a configuration without embeddedKeys, and the keys that it has removed.
func removeEmbeddedKeys(text string) (_ string, removed []string, _ error) {
	for _, key := range embeddedKeys {
		edited, err := yamledit.Set(text, "registry", key, "") // an empty value removes the key
		if err != nil {
			return "", nil, err
		}
		if edited != text {
			removed = append(removed, "registry."+key)
		}
		text = edited
	}
	return text, removed, nil
}

// writeConfig applies settings to the agent's configuration file. It changes nothing if the result would not
// be a valid configuration.
func (s *Setup) writeConfig(settings []setting) error {
	if len(settings) == 0 {
		return nil
	}

	text, removed, err := s.agent.editConfig(settings)
	if err != nil {
		return editError(s.agent.file, err)
	}
	if _, err := config.Parse(s.agent.file, []byte(text), s.opts.Env); err != nil {
		return editError(s.agent.file, err)
	}

	// Replace the file that a symbolic link points to, and not the link.
	file, err := filepath.EvalSymlinks(s.agent.file)
	if err != nil {
		return err
	}
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	if err := atomicfile.Replace(file, []byte(text), info.Mode().Perm()); err != nil {
		return err
	}

	s.report.Written = true
	s.report.Removed = removed
	return nil
}

// editError returns the error for a configuration that can't be edited. Its hint refers to the missing settings,
// which the report lists.
func editError(file string, cause error) error {
	return &advice.Error{
		What: fmt.Sprintf("%s was not changed: %v", file, cause),
		Hint: "Set these lines yourself.",
		Err:  cause,
	}
}
