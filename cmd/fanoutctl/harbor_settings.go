package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/yamledit"
	"github.com/fanout-io/fanout/internal/atomicfile"
	"github.com/fanout-io/fanout/internal/service"
	"github.com/fanout-io/fanout/internal/textfile"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry"
)

// setting is a key of the agent's configuration, as it is and as it should be.
type setting struct{ key, have, want string }

// missing returns the keys of the agent's configuration that must change.
func (s *harborSetup) missing() []setting {
	have := s.config
	if have == nil {
		have = &config.Config{}
	}
	r := have.Registry
	if u, err := harbor.CleanURL(r.URL); err == nil {
		r.URL = u
	}
	all := []setting{
		{"registry.type", r.Type, registry.TypeHarbor}, {"registry.url", r.URL, s.harbor.URL()},
		{"registry.username", r.Username, s.doc.Account.Name}, {"registry.passwordFile", r.PasswordFile, s.secretFile},
		{"registry.caFile", r.CAFile, s.caFile},
	}
	if w := s.doc.Webhook; w != nil {
		if s.derived {
			all = append(all, setting{"http.listen", have.HTTP.Listen, hookListen(have, w.URL)})
		}
		all = append(all, setting{"webhook.url", have.Webhook.URL, w.URL}, setting{"webhook.secretFile", have.Webhook.SecretFile, w.SecretFile})
	}
	return slices.DeleteFunc(all, func(x setting) bool { return x.have == x.want })
}

// adoptFiles copies the files that the service can't read.
func (s *harborSetup) adoptFiles(ctx context.Context) error {
	if s.systemd == nil || s.dryRun {
		return nil
	}
	files := service.Login(&s.secretFile, &s.caFile)
	if w := s.doc.Webhook; w != nil {
		files = append(files, service.File{Path: &w.SecretFile, Name: "webhook-secret"})
	}
	notes, err := s.systemd.Adopt(ctx, filepath.Dir(s.configFile), files)
	s.doc.Notes = append(s.doc.Notes, notes...)
	s.doc.Account.PasswordFile = s.secretFile
	return err
}

// describe returns settings as lines of the configuration.
func describe(settings []setting) string {
	var out bytes.Buffer
	last := ""
	for _, s := range settings {
		section, key, _ := strings.Cut(s.key, ".")
		if section != last {
			fmt.Fprintf(&out, "%s:\n", section)
			last = section
		}
		if s.key == "http.listen" {
			fmt.Fprintln(&out, "  # for Harbor. Let a firewall keep others out: the web page may have no login")
		}
		value, err := yaml.Marshal(s.want)
		if err != nil { // never, for a text
			value = []byte(s.want + "\n")
		}
		fmt.Fprintf(&out, "  %s: %s", key, value)
	}
	return out.String()
}

// embeddedKeys are the keys that only the agent's own registry has.
var embeddedKeys = []string{"registry.listen", "registry.data", "registry.gc", "registry.tls", "registry.auth"}

// writeConfig changes these settings in the agent's configuration, and nothing else.
func (s *harborSetup) writeConfig(settings []setting) error {
	if len(settings) == 0 {
		return nil
	}
	decoded, flaw := textfile.Decode(s.text)
	if flaw != nil { // never, since it was parsed
		return errors.New(flaw.Text)
	}
	text := string(decoded)
	set := func(name, value string) (changed bool, err error) {
		section, key, _ := strings.Cut(name, ".")
		next, err := yamledit.Set(text, section, key, value)
		if err != nil {
			return false, s.byHand(err)
		}
		changed, text = next != text, next
		return changed, nil
	}
	var removed []string
	if s.config.Registry.Type == "embedded" {
		for _, name := range embeddedKeys {
			if changed, err := set(name, ""); err != nil {
				return err
			} else if changed {
				removed = append(removed, name)
			}
		}
	}
	for _, x := range settings {
		if _, err := set(x.key, x.want); err != nil {
			return err
		}
	}
	if _, err := config.Parse(s.configFile, []byte(text), s.env); err != nil {
		return s.byHand(err)
	}
	file, err := filepath.EvalSymlinks(s.configFile)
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
	s.doc.Written, s.doc.Removed = true, removed
	return nil
}

func (s *harborSetup) byHand(err error) error {
	return &advice.Problem{What: fmt.Sprintf("%s was not changed: %v", s.configFile, err), Hint: "Set these lines yourself.", Err: err}
}
