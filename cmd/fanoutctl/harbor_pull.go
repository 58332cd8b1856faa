package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/app/install/harborsetup"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// This file supplies "harbor setup" with what it needs for pull accounts. A pull account is a login with which
// clients pull images. In Harbor, it becomes a robot account.

// setupAgentTimeout is how long "harbor setup" waits for the agent to list the pull accounts. The command is
// also used to repair an agent that is stuck, so it must not wait forever.
const setupAgentTimeout = 20 * time.Second

// harborPullAccounts pairs each value of --pull-account in names with the secret in the file at the same index
// of secretFiles.
func (a *app) harborPullAccounts(names, secretFiles []string) (accounts []harborsetup.PullAccount, _ error) {
	if len(names) != len(secretFiles) || slices.Contains(secretFiles, "") {
		return nil, wrongUsage("each --pull-account needs one --pull-secret-file", "Give them in pairs.")
	}

	for i, name := range names {
		if slices.Contains(names[:i], name) {
			return nil, wrongUsage(fmt.Sprintf("--pull-account %s is given twice", name), "A robot in Harbor has only one secret.")
		}
		secret, err := a.readOrGenerateSecret(secretFiles[i])
		if err != nil {
			return nil, err
		}
		accounts = append(accounts, harborsetup.PullAccount{Name: name, Secret: secret})
	}
	return accounts, nil
}

// setupAgent implements harborsetup.Fabric by calling an agent. "harbor setup" gets the pull accounts and the
// repositories from it.
type setupAgent struct {
	app *app
	// socket is the path of the socket in the agent's configuration. It is empty if there is none.
	socket string
}

// isChosenByUser reports whether the user has chosen an agent with a flag or with FANOUT_SERVER.
func (s setupAgent) isChosenByUser() bool {
	return s.app.flags.server != "" || s.app.flags.context != "" || s.app.env("FANOUT_SERVER") != ""
}

// Expected implements harborsetup.Fabric. An agent is expected to answer if the user has chosen one, or if the
// socket may exist.
func (s setupAgent) Expected() bool {
	// Another error, such as a lack of permission, leaves open whether the socket exists.
	_, err := os.Stat(s.socket)
	isSocketMissing := errors.Is(err, fs.ErrNotExist)
	return s.isChosenByUser() || !isSocketMissing
}

// withClient is like app.withClient, but prefers the socket from the agent's configuration to the current
// context.
func (s setupAgent) withClient(ctx context.Context, f func(context.Context, *client.Client) error) error {
	if s.socket != "" && !s.isChosenByUser() {
		s.app.flags.server = "unix:" + s.socket
	}
	return s.app.withClient(ctx, f)
}

// PullAccounts implements harborsetup.Fabric.
func (s setupAgent) PullAccounts(
	ctx context.Context, req *adminv1.PullAccountsRequest,
) (answer *adminv1.PullAccountsResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, setupAgentTimeout)
	defer cancel()
	err = s.withClient(ctx, func(ctx context.Context, c *client.Client) (err error) {
		answer, err = client.Call(ctx, c.PullAccounts, req)
		return err
	})
	return answer, err
}

// Repositories implements harborsetup.Fabric.
func (s setupAgent) Repositories(ctx context.Context) (repositories []string, err error) {
	err = s.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		refs, err := client.Fabric{Agent: c}.Images(ctx)
		for _, ref := range refs {
			repositories = append(repositories, ref.Repository)
		}
		return err
	})
	// The agent sorts the refs by name, so equal repositories are next to each other.
	return slices.Compact(repositories), err
}
