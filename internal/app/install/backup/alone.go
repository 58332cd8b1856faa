package backup

import (
	"bytes"
	"errors"
	"regexp"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/textfile"
)

// An agent expands ${NAME} before it parses its file, so the file itself need not be valid YAML. While it is edited,
// each variable is a plain word.
var (
	variablePattern    = regexp.MustCompile(`\$\{(\w+)\}`)
	placeholderPattern = regexp.MustCompile(`fanout-variable-(\w+)-`)
)

// StartAlone changes the configuration so that its agent can start a new headquarters: it does not wait for the other
// members, and takes no old tag of the registry for a push. It returns a sentence for each change. A file that needs
// none stays exactly as it is.
func (a *Archive) StartAlone() (changes []string, err error) {
	doc, err := parseConfig(a.Config.Data)
	if err != nil {
		return nil, err
	}
	top := doc.Content[0]
	raft := valueOf(top, "raft")
	if members := valueOf(raft, "members"); len(members.Content) > 2 { // a key and a value for each
		removeKey(raft, "members") // the default is the site itself
		changes = append(changes, "raft.members was removed, so that the agent starts alone. The other members can join again.")
	}
	if existing := valueOf(valueOf(top, "publish"), "existing"); existing.Value != "" && existing.Value != "ignore" {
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

// parseConfig returns the document of a configuration, with stand-ins for its variables. The document is not empty.
func parseConfig(data []byte) (*yaml.Node, error) {
	text, invalid := textfile.Decode(data)
	if invalid != nil {
		return nil, errors.New(invalid.Text)
	}
	var doc yaml.Node
	if err := yaml.Unmarshal(variablePattern.ReplaceAll(text, []byte("fanout-variable-${1}-")), &doc); err != nil {
		return nil, err
	}
	if len(doc.Content) == 0 {
		return nil, errors.New("it is empty")
	}
	return &doc, nil
}

// formatConfig returns the text of a document from parseConfig, with its variables.
func formatConfig(doc *yaml.Node) ([]byte, error) {
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(doc), encoder.Close()); err != nil {
		return nil, err
	}
	return placeholderPattern.ReplaceAll(out.Bytes(), []byte("$${${1}}")), nil
}

// valueOf returns the value of a key in a mapping, or an empty node.
func valueOf(mapping *yaml.Node, key string) *yaml.Node {
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			return mapping.Content[i+1]
		}
	}
	return &yaml.Node{}
}
