package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	// maxIDBytes is the maximum size of a list of image IDs. An image ID is the form HOST/REPOSITORY@DIGEST in
	// which Kubernetes reports the image of a container. A list may have one for each container of all
	// clusters.
	maxIDBytes = 256 << 20
	// maxIDLength is the maximum length of one image ID. A longer ID is cut off.
	maxIDLength = 1024
	// idsPerCall is the maximum number of image IDs in one request.
	idsPerCall = 1000
)

// pinFlags are the flags of "publish" that pin images. A pin publishes an image by its digest, so that every site keeps
// it whatever happens to its tags.
type pinFlags struct {
	// file is the name of a file with image IDs, or "-" for stdin.
	file string
	// period is how long the pins last. Zero means that they don't end.
	period validityValue
}

func (f *pinFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&f.file, "file", "f", "", "file with image IDs to pin, as kubectl prints them, or - for stdin")
	cmd.Flags().Var(&f.period, "for", "pin the digests for at least this time, such as 30d (default: without an end)")
}

// wrapArgsCheck returns a check that rejects the arguments and flags that can't be combined with --file or
// --for. Without --file, it then calls next.
func (f *pinFlags) wrapArgsCheck(next cobra.PositionalArgs) cobra.PositionalArgs {
	return func(cmd *cobra.Command, given []string) error {
		isSet := cmd.Flags().Changed
		conflictsWithFile := len(given) > 0 || slices.ContainsFunc([]string{"existing", "dry-run", "wait"}, isSet)
		if isSet("file") && conflictsWithFile {
			return errors.New("--file can't be combined with a REF, --existing, --dry-run or --wait")
		}
		if f.file != "" {
			return nil
		}

		lacksDigest := func(ref string) bool { return pasted.Parse(ref).Digest == "" }
		publishesTags := isSet("existing") || slices.ContainsFunc(given, lacksDigest)
		if f.period > 0 && publishesTags {
			return errors.New("--for is only for digests; write REPOSITORY@DIGEST, or use --file")
		}
		return next(cmd, given)
	}
}

// duration returns how long the pins last, or nil if they don't end.
func (f *pinFlags) duration() *durationpb.Duration {
	if f.period == 0 {
		return nil
	}
	return durationpb.New(time.Duration(f.period))
}

// parseImageIDs returns the distinct image IDs in a text. "#" starts a comment.
func parseImageIDs(text []byte) (ids []string) {
	const placeholder = "<none>" // kubectl prints this in place of a missing value.

	seen := map[string]bool{}
	for line := range bytes.Lines(text) {
		line, _, _ = bytes.Cut(line, []byte("#"))
		for field := range bytes.FieldsFuncSeq(line, isIDSeparator) {
			id := cleanImageID(field)
			if id == "" || id == placeholder || seen[id] {
				continue
			}
			seen[id] = true
			ids = append(ids, id)
		}
	}
	return ids
}

// isIDSeparator reports whether r separates image IDs: a space, a quote, a comma or a semicolon. A byte order
// mark and a zero-width space count too, since they are invisible.
func isIDSeparator(r rune) bool {
	return unicode.IsSpace(r) || strings.ContainsRune("\"',;\uFEFF\u200B", r)
}

// cleanImageID removes from an image ID the prefix of a container runtime, such as "docker-pullable://", or
// else the brackets of a surrounding list.
func cleanImageID(field []byte) string {
	id := strings.ToValidUTF8(string(field[:min(len(field), maxIDLength)]), "")
	if _, withoutPrefix, ok := strings.Cut(id, "://"); ok {
		return withoutPrefix
	}
	if strings.Contains(id, "]:") {
		return id // These brackets enclose an IPv6 address.
	}
	return strings.Trim(id, "[]")
}

// readImageIDs reads the image IDs in a file, or in stdin if name is "-". It returns an error if there are
// none.
func (a *app) readImageIDs(name string) ([]string, error) {
	var data []byte
	var err error
	if name == "-" {
		name = "stdin"
		data, err = files.Read(name, a.stdin, maxIDBytes)
	} else {
		data, err = files.ReadFileUpTo(name, maxIDBytes)
	}
	if err != nil {
		return nil, err
	}

	text, invalid := textfile.Decode(data)
	if invalid != nil {
		return nil, fmt.Errorf("%s: line %d %s", name, invalid.Line, invalid.Text)
	}

	ids := parseImageIDs(text)
	if len(ids) == 0 {
		// An empty list is an error, because the command that wrote it may have failed. Otherwise the pins
		// would expire unnoticed.
		return nil, &advice.Error{What: name + " has no image IDs", Hint: "To list them, run: kubectl get pods -A -o jsonpath='{..imageID}'"}
	}
	return ids, nil
}

// pinFile pins the images that the file of --file lists. It prints a line for each image, and then a summary.
// The text output has no line for an image whose pin is unchanged.
func (a *app) pinFile(ctx context.Context, flags *pinFlags) error {
	ids, err := a.readImageIDs(flags.file)
	if err != nil {
		return err
	}

	// counts has the number of responses for each outcome.
	counts := map[string]int{}
	err = a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		for batch := range slices.Chunk(ids, idsPerCall) {
			req := &adminv1.PublishRequest{ImageIds: batch, PinFor: flags.duration()}
			if err := a.pinBatch(ctx, c, req, counts); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	summary := fmt.Sprintf("%s: %d pinned, %d extended, %d unchanged, %d skipped, %d failed", view.Plural(len(ids), "image ID"),
		counts["pinned"], counts["extended"], counts["unchanged"], counts["skipped"], counts["failed"])
	if counts["failed"] > 0 {
		return &exitError{code: exitFailed, text: summary}
	}
	fmt.Fprintln(a.stderr, summary+".")
	return nil
}

// pinBatch sends one request with image IDs. It prints the outcome for each image, and adds it to counts.
func (a *app) pinBatch(ctx context.Context, c *client.Client, req *adminv1.PublishRequest, counts map[string]int) error {
	var seen textSet
	err := client.ReceiveEach(ctx, 0 /* no timeout */, c.Publish, req, func(r *adminv1.PublishResponse) error {
		// If the call fails over to another agent of the group, that agent reports all images again.
		if isNew := seen.add(r.GetImageId() + " " + r.GetRef()); !isNew {
			return nil
		}

		counts[r.GetOutcome()]++
		if r.GetDone() {
			return nil // The last response is not about an image.
		}
		if r.GetOutcome() == "unchanged" && a.flags.output == "table" {
			return nil
		}
		return a.printLine(view.PinOf(r))
	})

	// An older agent ignores ImageIds, so it rejects the request for having no ref.
	if status.Code(err) == codes.InvalidArgument {
		return &advice.Error{
			What: fmt.Sprintf("the agent at %s is too old to pin digests", c.Server()),
			Hint: "Upgrade all agents of headquarters.",
		}
	}
	return err
}
