package agent

import (
	"context"

	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/upgrader"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// buildUpgrader creates the part that takes upgrades through the tree. Only an agent that the launcher has started
// has one.
func (a *Agent) buildUpgrader(content *source.Server) {
	if a.versions == nil {
		return
	}

	a.content.Programs = &upgrade.Programs{Machine: a.env.Launcher, Dir: a.versions}
	a.upgrader = upgrader.New(upgrader.Deps{
		Config:   a.Config,
		Env:      a.env,
		Machine:  a.env.Launcher,
		Dir:      a.versions,
		Version:  a.Version,
		Node:     a.member,
		Content:  content,
		Room:     a.space.DataRoom,
		Identify: a.identify,
		Changed:  a.reportDue,
		Logger:   a.Logger,
	})
}

// identify asks the agent at a fabric address who it is.
func (a *Agent) identify(ctx context.Context, address string) (*treev1.IdentifyResponse, error) {
	conn, err := a.Peers.Conn(ctx, address)
	if err != nil {
		return nil, err
	}
	return treev1.NewTreeServiceClient(conn).Identify(ctx, &treev1.IdentifyRequest{})
}
