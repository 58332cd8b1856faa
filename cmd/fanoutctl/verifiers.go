package main

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/cause"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file has the parts of commands that concern the verifiers of policies.

// admit admits the image of "publish --admit" without a verdict.
func (a *app) admit(ctx context.Context, refs []string, reason string) error {
	if len(refs) != 1 || !strings.Contains(refs[0], "@") {
		return wrongUsage("--admit needs exactly one image, with its digest", "Write REPOSITORY:TAG@DIGEST.")
	}
	if strings.TrimSpace(reason) == "" {
		return wrongUsage("--admit needs a reason", "Say why the image needs no verdict. The audit log keeps the reason.")
	}

	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		_, err := client.Call(ctx, c.Admit, &adminv1.AdmitRequest{Ref: refs[0], Reason: reason})
		if status.Code(err) == codes.Unimplemented {
			return errHeadquartersTooOld("verifiers")
		}
		if err == nil {
			fmt.Fprintf(a.stderr, "Admitted %s without a verdict.\n", refs[0])
		}
		return err
	})
}

// whileVerifierRuns repeats a call for as long as it fails only because a verifier has not finished. The agent waits for
// some seconds in each call.
func whileVerifierRuns[T any](a *app, call func() (T, error)) (T, error) {
	printed := ""
	for {
		result, err := call()
		running := runningVerifier(err)
		if running == nil {
			return result, err
		}

		if summary := running.GetSummary(); summary != printed {
			fmt.Fprintln(a.stderr, "Waiting: "+screen.Clean(summary)+".")
			printed = summary
		}
	}
}

// runningVerifier returns the explanation in an error of an agent if it says that a verifier has not finished, or nil.
func runningVerifier(err error) *treev1.Trouble {
	for _, detail := range status.Convert(err).Details() {
		if condition, ok := detail.(*treev1.Trouble); ok && condition.GetExactCause() == cause.VerifierRuns {
			return condition
		}
	}
	return nil
}
