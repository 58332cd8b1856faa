package join

import (
	"crypto"
	"crypto/x509"
	"slices"

	"go.yaml.in/yaml/v3"

	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// receiveCommonKeys reads the common keys from the response to a join request, and writes the files that they
// refer to. The common keys are the keys of the configuration that all members of headquarters share, such as
// oidc and notify. key is the site's private key, and certs are its certificate followed by the authorities.
func (s *Site) receiveCommonKeys(key crypto.Signer, certs []*x509.Certificate, res *joinv1.JoinResponse) error {
	// The keys are sealed, which means encrypted for the site's key.
	sealed := res.GetCommonKeys()
	if len(sealed) == 0 {
		return nil
	}

	// The keys are signed, since an agent that forwards the response could otherwise insert its own login
	// server.
	if err := identity.VerifySigned(certs, sealed, res.GetCommonKeysSignature()); err != nil {
		return err
	}
	data, err := unseal(key, sealed)
	if err != nil {
		return err
	}

	if s.commonKeys, err = commonkeys.Decode(data); err != nil {
		return err
	}
	return s.commonKeys.WriteFiles(s.Dir)
}

// addCommonKeys adds the common keys to the configuration in node. Existing values in node take precedence,
// such as those that the operator gave with --settings (s.Extra).
func (s *Site) addCommonKeys(node *yaml.Node) error {
	if s.commonKeys == nil {
		return nil
	}
	commonNode, err := toMapping(s.commonEntries())
	if err != nil {
		return err
	}
	removeEmpty(commonNode)

	// First add the sections that are missing. Then add the missing keys within the existing sections.
	mergeMapping(node, commonNode, keepExisting)
	for _, name := range []string{"http", "oidc", "rollouts", "registry"} {
		section := mappingValue(node, name)
		if section == nil {
			continue
		}
		// Only the section oidc can have the key issuer. If it names a login server already, that may be another
		// one, which must not get the shared secret.
		if namesLoginServer := mappingValue(section, "issuer") != nil; namesLoginServer {
			continue
		}
		mergeMapping(section, mappingValue(commonNode, name), keepExisting)
	}
	return nil
}

// commonEntries returns those of the common keys that apply to this site.
func (s *Site) commonEntries() []entry {
	common := s.commonKeys
	entries := []entry{
		{"notify", common.Notify},
		{"http", []entry{{"pageURL", common.PageURL}}},
		{"oidc", common.OIDC},
	}

	// rollouts.logins is valid only with the rollouts.checks that came with it. A section "rollouts" in Extra
	// would replace those checks.
	if !s.hasExtra("rollouts") {
		entries = append(entries, entry{"rollouts", []entry{{"logins", common.Logins}}})
	}

	// The mode and the registry's keys apply only to the same type of registry.
	if s.Registry.Type != common.RegistryType {
		return entries
	}
	registry := []entry{{"repositories", common.Repositories}}
	defaultProjects := config.Projects{Visibility: config.Same, Quota: config.Same, Metadata: config.Same}
	if common.Projects != defaultProjects {
		registry = append(registry, entry{"projects", common.Projects})
	}
	return append(entries, entry{"mode", common.Mode}, entry{"registry", registry})
}

// hasExtra reports whether s.Extra contains the given top-level key.
func (s *Site) hasExtra(key string) bool {
	doc, err := parseExtra(s.Extra)
	return err == nil && mappingValue(doc.Content[0], key) != nil
}

// removeEmpty removes the keys without a value from a YAML node, at any depth.
func removeEmpty(node *yaml.Node) {
	for _, child := range node.Content {
		removeEmpty(child)
	}
	if node.Kind != yaml.MappingNode {
		return
	}

	// The content of a mapping alternates between keys and values.
	var kept []*yaml.Node
	for pair := range slices.Chunk(node.Content, 2) {
		if value := pair[1]; value.Value != "" || len(value.Content) > 0 {
			kept = append(kept, pair...)
		}
	}
	node.Content = kept
}
