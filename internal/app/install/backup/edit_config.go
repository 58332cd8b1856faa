package backup

import (
	"bytes"
	"errors"
	"regexp"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/textfile"
)

// An agent expands the variables of the form ${NAME} before it parses its configuration, so the file itself
// need not be valid YAML. To edit the file as YAML, parseConfig replaces each variable with a placeholder that
// is a plain word, and formatConfig puts the variables back.
var (
	variablePattern    = regexp.MustCompile(`\$\{(\w+)\}`)
	placeholderPattern = regexp.MustCompile(`fanout-variable-(\w+)-`)
)

// StartAlone edits the configuration in the archive so that its agent can start a new headquarters. The agent
// then does not wait for the other members, and does not treat the old tags of the registry as pushes.
// StartAlone returns one sentence for each change. A configuration that needs no change stays exactly as it
// is.
func (a *Archive) StartAlone() (changes []string, err error) {
	doc, err := parseConfig(a.Config.Data)
	if err != nil {
		return nil, err
	}

	top := doc.Content[0]
	raft := valueOf(top, "raft")
	members := valueOf(raft, "members")
	hasOtherMembers := len(members.Content) > 2 // Content has a key and a value for each member
	if hasOtherMembers {
		removeKey(raft, "members") // the default is the site itself
		changes = append(changes, "raft.members was removed, so that the agent starts alone. The other members can join again.")
	}

	// publish.existing decides what happens to the tags that the registry already has.
	existing := valueOf(valueOf(top, "publish"), "existing")
	if existing.Value != "" && existing.Value != "ignore" {
		existing.SetString("ignore")
		changes = append(changes, "publish.existing was set to ignore, so that the old tags of the registry are not taken for pushes.")
	}
	if len(changes) == 0 {
		return nil, nil
	}

	text, err := formatConfig(doc)
	if err != nil {
		return nil, err
	}
	a.Config.Data = text
	return changes, nil
}

// parseConfig parses a configuration as a YAML document, in which placeholders replace the variables. It
// returns an error if the document is empty, so the caller may use Content[0].
func parseConfig(data []byte) (*yaml.Node, error) {
	text, invalid := textfile.Decode(data)
	if invalid != nil {
		return nil, errors.New(invalid.Text)
	}

	withPlaceholders := variablePattern.ReplaceAll(text, []byte("fanout-variable-${1}-"))
	var doc yaml.Node
	if err := yaml.Unmarshal(withPlaceholders, &doc); err != nil {
		return nil, err
	}
	if len(doc.Content) == 0 {
		return nil, errors.New("it is empty")
	}
	return &doc, nil
}

// formatConfig returns the text of a document from parseConfig, and turns the placeholders back into
// variables.
func formatConfig(doc *yaml.Node) ([]byte, error) {
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(doc), encoder.Close()); err != nil {
		return nil, err
	}

	// In the template, $$ is a literal dollar sign and ${1} is the name, so the result is ${NAME}.
	return placeholderPattern.ReplaceAll(out.Bytes(), []byte("$${${1}}")), nil
}

// valueOf returns the value of a key in a YAML mapping. It returns an empty node if the key is missing, so
// that calls can be nested.
func valueOf(mapping *yaml.Node, key string) *yaml.Node {
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			return mapping.Content[i+1]
		}
	}
	return &yaml.Node{}
}
