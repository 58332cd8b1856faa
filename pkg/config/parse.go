package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/text/duration"
)

// MaxBytes is the maximum size of a configuration file.
const MaxBytes = 1 << 20

// maxExpandedBytes is the maximum size of a file together with the values of its environment variables.
const maxExpandedBytes = 2 * MaxBytes

// variableReference matches a reference to an environment variable, such as ${NAME}.
var variableReference = regexp.MustCompile(`\$\{([A-Za-z_][A-Za-z0-9_]*)\}`)

// Parse parses and validates a configuration. name is the file name that errors show. lookup returns the value
// of the environment variable in a reference such as ${NAME}.
//
// The returned error joins all errors, one per line, in the format "name:line: key: problem; fix".
//
// A "fault" is a setting that can't do what its author meant, but that older versions accepted. Faults are not
// errors for Parse. It lists them in Config.Faults.
func Parse(name string, data []byte, lookup func(string) (string, bool)) (*Config, error) {
	c, _, err := parse(name, data, lookup)
	return c, err
}

// Check is like Parse, but it also returns an error for faults. In addition, it calls read for the files with
// credentials and certificates that the configuration refers to, and reports the files that can't be read. It
// does not read the files below oidc, trust, access and authority.
func Check(
	name string, data []byte, lookup func(string) (string, bool), read func(file string) error,
) (*Config, error) {
	c, v, err := parse(name, data, lookup)
	if err != nil {
		return nil, err
	}

	for _, f := range c.filesToCheck() {
		if f.file == "" {
			continue
		}
		if err := read(f.file); err != nil {
			v.fail(f.key, "can't be read: %v; create the file, or set another one", err)
		}
	}

	// The validator still contains the faults, so they are returned together with the unreadable files.
	if err := v.err(); err != nil {
		return nil, err
	}
	return c, nil
}

// keyedFile is the name of a file together with the configuration key that contains it.
type keyedFile struct{ key, file string }

// filesToCheck returns the files that Check reads. The name of a file is empty if its key is not set.
func (c *Config) filesToCheck() []keyedFile {
	files := []keyedFile{
		{"registry.passwordFile", c.Registry.PasswordFile},
		{"registry.caFile", c.Registry.CAFile},
		{"registry.tls.cert", c.Registry.TLS.Cert},
		{"registry.tls.key", c.Registry.TLS.Key},
		{"registry.auth.htpasswd", c.Registry.Auth.Htpasswd},
		{"tls.cert", c.TLS.Cert},
		{"tls.key", c.TLS.Key},
		{"tls.ca", c.TLS.CA},
		{"http.tls.cert", c.HTTP.TLS.Cert},
		{"http.tls.key", c.HTTP.TLS.Key},
		{"webhook.secretFile", c.Webhook.SecretFile},
		{"reporter.tokenFile", c.Reporter.TokenFile},
	}
	for _, n := range c.Notify {
		files = append(files, keyedFile{"notify", n.URLFile}, keyedFile{"notify", n.SecretFile})
	}
	for _, l := range c.Rollouts.Logins {
		for _, file := range []string{l.TokenFile, l.PasswordFile, l.CAFile} {
			files = append(files, keyedFile{"rollouts.logins", file})
		}
	}
	return files
}

// Readable returns an error if a file can't be read. It can be passed to Check as the argument read.
func Readable(file string) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()

	// A directory can be opened too, so one byte is read to detect it.
	_, err = io.ReadAll(io.LimitReader(f, 1))
	return err
}

// parse implements Parse. It also returns the validator, which contains the faults.
func parse(name string, data []byte, lookup func(string) (string, bool)) (*Config, *validator, error) {
	if len(data) > MaxBytes {
		return nil, nil, fmt.Errorf("%s: is larger than %d bytes; check that this is the right file", name, MaxBytes)
	}
	text, invalid := textfile.Decode(data)
	if invalid != nil {
		return nil, nil, fmt.Errorf("%s:%d: %s", name, invalid.Line, invalid.Text)
	}

	c, v, err := parseText(name, text, lookup)
	if err != nil {
		// A character that only looks like a space or a colon may have caused the other errors, so it is
		// reported first.
		if invalid := textfile.FindLookalike(text); invalid != nil {
			err = errors.Join(fmt.Errorf("%s:%d: %s", name, invalid.Line, invalid.Text), err)
		}
		return nil, nil, err
	}
	return c, v, nil
}

// parseText is like parse for data that textfile.Decode has already decoded.
func parseText(name string, data []byte, lookup func(string) (string, bool)) (*Config, *validator, error) {
	data, err := expandVariables(name, data, lookup)
	if err != nil {
		return nil, nil, err
	}

	// The text is first parsed into a tree of nodes, which provides the line numbers for errors.
	var doc yaml.Node
	if err := yaml.Unmarshal(data, &doc); err != nil {
		// If missing quotes are the cause, report that in place of the parser's own message.
		if invalid := textfile.FindUnquoted(data); invalid != nil {
			return nil, nil, fmt.Errorf("%s:%d: is not valid YAML: %s", name, invalid.Line, invalid.Text)
		}
		return nil, nil, decodeError(name, &doc, err)
	}
	if invalid := textfile.FindUndecodable(&doc); invalid != nil {
		return nil, nil, fmt.Errorf("%s:%d: %s", name, invalid.Line, invalid.Text)
	}

	// It is then decoded again, into the Config.
	c := defaults()
	dec := yaml.NewDecoder(bytes.NewReader(respell(data, &doc)))
	dec.KnownFields(true)
	if err := dec.Decode(&c); err != nil && !errors.Is(err, io.EOF) { // io.EOF means that the file is empty.
		return nil, nil, decodeError(name, &doc, err)
	}
	// Nothing may follow the first document.
	if err := dec.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return nil, nil, fmt.Errorf("%s: has more than one document; keep one, and remove the '---' line and the other documents", name)
	}

	c.fillDefaults()
	v := &validator{fileName: name, doc: &doc}
	c.validate(v)
	if err := v.err(); err != nil {
		return nil, nil, err
	}
	c.findFaults(v)
	return &c, v, nil
}

// decoderSpelling returns the value v of the key at path in a spelling that the YAML decoder can read. The
// decoder can't read durations with days. It also can't read a quoted "true" as a boolean, although it can
// read a quoted "yes".
func decoderSpelling(path string, v *yaml.Node) string {
	on, isBoolean := textfile.Boolean(v.Value)
	// A value with an anchor must stay as it is, because an alias may use it as a string.
	mayChange := v.Kind == yaml.ScalarNode && v.ShortTag() == "!!str" && v.Anchor == ""
	if isBoolean && mayChange && keyHasType(path, "bool") {
		if on {
			return "yes"
		}
		return "no"
	}

	if hours := duration.InHours(v.Value); hours != v.Value && keyHasType(path, "time.Duration") {
		return hours
	}
	return v.Value
}

// respell rewrites the values in data that the YAML decoder can't read (see decoderSpelling), and returns the new
// text.
//
// It edits the text and not the nodes of doc, because the decoder refuses unknown keys only when it decodes a text.
// All lines keep their numbers.
func respell(data []byte, doc *yaml.Node) []byte {
	type replacement struct {
		node     *yaml.Node
		spelling string
	}
	var replacements []replacement
	// findPath visits all values in the order of the text, since the callback never reports a match.
	findPath(doc, func(path string, _, node *yaml.Node) bool {
		if spelling := decoderSpelling(path, node); spelling != node.Value {
			replacements = append(replacements, replacement{node, spelling})
		}
		return false
	})

	// A replacement shifts the rest of its line, so they are made from last to first.
	lines := strings.Split(string(data), "\n")
	for _, r := range slices.Backward(replacements) {
		// A node counts its line and its column from 1, and the column in characters.
		i := min(r.node.Line, len(lines)) - 1
		line := []rune(lines[i])
		start := min(r.node.Column-1, len(line))

		before := string(line[:start])
		fromValue := string(line[start:]) // This may begin with a quotation mark.
		lines[i] = before + strings.Replace(fromValue, r.node.Value, r.spelling, 1)
	}
	return []byte(strings.Join(lines, "\n"))
}

// expandVariables replaces each ${NAME} with the value that lookup returns. It works line by line, so that
// errors can name the line. It skips the lines that are comments.
func expandVariables(name string, data []byte, lookup func(string) (string, bool)) ([]byte, error) {
	x := &variableExpander{fileName: name, lookup: lookup, size: len(data)}
	lines := strings.Split(string(data), "\n")
	for i, line := range lines {
		if strings.HasPrefix(strings.TrimSpace(line), "#") {
			continue
		}

		lineNumber := i + 1
		lines[i] = variableReference.ReplaceAllStringFunc(line, func(reference string) string {
			return x.expand(reference, lineNumber)
		})
		if x.isTooLarge() {
			return nil, fmt.Errorf("%s:%d: environment variables make the file larger than %d bytes; use shorter values",
				name, lineNumber, maxExpandedBytes)
		}
	}

	firstErrs := x.errs[:min(len(x.errs), textfile.MaxErrors)]
	return []byte(strings.Join(lines, "\n")), errors.Join(firstErrs...)
}

// variableExpander looks up the environment variables of one file, and collects the errors.
type variableExpander struct {
	fileName string
	lookup   func(string) (string, bool)
	// size is the size of the file plus that of all values that were looked up so far.
	size int
	errs []error
}

func (x *variableExpander) isTooLarge() bool { return x.size > maxExpandedBytes }

// expand returns the text that replaces a reference such as ${NAME}. It returns "" once the file is too large,
// so that a line with many references can't use up the memory.
func (x *variableExpander) expand(reference string, lineNumber int) string {
	variable := reference[len("${") : len(reference)-len("}")]
	value, ok := x.lookup(variable)
	if !ok {
		x.errs = append(x.errs, fmt.Errorf("%s:%d: the environment variable ${%s} is not set; set it, or write the value here",
			x.fileName, lineNumber, variable))
	}

	x.size += len(value)
	if x.isTooLarge() {
		return ""
	}
	if strings.ContainsAny(value, "\n\r") {
		x.errs = append(x.errs, fmt.Errorf("%s:%d: the environment variable ${%s} contains a line break; use a single-line value",
			x.fileName, lineNumber, variable))
	}
	return value
}

// fillDefaults sets the defaults that depend on other keys.
func (c *Config) fillDefaults() {
	if c.Raft.Advertise == "" {
		c.Raft.Advertise = c.Raft.Listen
	}
	if len(c.Raft.Members) == 0 && c.Site != "" && c.Raft.Advertise != "" {
		c.Raft.Members = map[string]string{c.Site: c.Raft.Advertise}
	}
	if c.Fabric.Advertise == "" {
		c.Fabric.Advertise = c.Fabric.Listen
	}

	if c.Registry.Type == "embedded" && c.Registry.Data == "" && c.DataDir != "" {
		c.Registry.Data = c.DataDir + "/registry"
	}
	if c.Fabric.Socket == "" && c.DataDir != "" {
		c.Fabric.Socket = c.DataDir + "/fanoutd.sock"
	}
}
