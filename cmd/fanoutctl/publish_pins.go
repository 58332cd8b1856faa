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
		hasPeriod := f.period > 0
		if hasPeriod && (isSet("existing") || slices.ContainsFunc(given, lacksDigest)) {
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

// parseImageIDs returns the distinct image IDs in a text, without the prefixes of container runtimes, such as
// "docker-pullable://". IDs are separated by spaces, quotes, commas or semicolons, and "#" starts a comment.
func parseImageIDs(text []byte) (ids []string) {
	// Treat an empty field and kubectl's placeholder "<none>" as seen, so that they are not returned.
	seen := map[string]bool{"": true, "<none>": true}
	isSeparator := func(r rune) bool { return unicode.IsSpace(r) || strings.ContainsRune("\"',;\uFEFF\u200B", r) }

	for line := range bytes.Lines(text) {
		line, _, _ = bytes.Cut(line, []byte("#"))
		for field := range bytes.FieldsFuncSeq(line, isSeparator) {
			id := strings.ToValidUTF8(string(field[:min(len(field), maxIDLength)]), "")
			if _, rest, ok := strings.Cut(id, "://"); ok {
				id = rest
			} else if !strings.Contains(id, "]:") {
				// Remove the brackets of a list. An ID with "]:" keeps its brackets, because they enclose an
				// IPv6 address.
				id = strings.Trim(id, "[]")
			}

			if !seen[id] {
				ids = append(ids, id)
				seen[id] = true
			}
		}
	}
	return ids
}

// readImageIDs reads the image IDs in a file, or in stdin if name is "-". It returns an error if there are
// none.
func (a *app) readImageIDs(name string) ([]string, error) {
	read := func() ([]byte, error) { return files.ReadFileUpTo(name, maxIDBytes) }
	if name == "-" {
		name = "stdin"
		read = func() ([]byte, error) { return files.Read("stdin", a.stdin, maxIDBytes) }
	}
	data, err := read()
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
			// If another member takes over the call, that member reports all images again, so skip repeated
			// responses.
			reported := textSet{}
			err := client.ReceiveEach(ctx, 0 /* no timeout */, c.Publish, req, func(r *adminv1.PublishResponse) error {
				if !reported.add(r.GetImageId() + " " + r.GetRef()) {
					return nil
				}

				counts[r.GetOutcome()]++
				isOmitted := r.GetOutcome() == "unchanged" && a.flags.output == "table"
				if r.GetDone() || isOmitted {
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
			if err != nil {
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
