package raftio

import (
	"context"
	"io"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
)

// transport wraps raft's network transport. It appends the ID of the intended server to each address that raft
// dials, so that the dialer can name that server (see SplitAddress). The listener of pkg/tree refuses a
// connection that is meant for another server. For example, a member that has lost its disk is a new server at
// the old address.
type transport struct {
	*raft.NetworkTransport
	// isSilent reports whether this member must send no entries and no heartbeats, because its disk is stalled.
	isSilent func() bool
	// throttle limits how often a standby gets a request without entries, such as a heartbeat. If it is nil,
	// every request is sent.
	throttle *idleThrottle
	// rpcs delivers the incoming requests to raft.
	rpcs chan raft.RPC

	closed    chan struct{}
	closeOnce sync.Once
	wg        sync.WaitGroup
}

// NewTransport returns a transport that wraps network. It sends neither entries nor heartbeats while isSilent
// returns true.
func NewTransport(network *raft.NetworkTransport, isSilent func() bool) *transport {
	t := &transport{
		NetworkTransport: network,
		isSilent:         isSilent,
		rpcs:             make(chan raft.RPC),
		closed:           make(chan struct{}),
	}

	t.wg.Go(func() {
		for {
			select {
			case <-t.closed:
				return
			case rpc := <-network.Consumer():
				t.forward(rpc)
			}
		}
	})
	return t
}

// forward passes a request from the network to raft.
func (t *transport) forward(rpc raft.RPC) {
	if vote, ok := rpc.Command.(*raft.RequestVoteRequest); ok {
		// Raft remembers its vote by the candidate's address, and grants it again to that address. After
		// members have swapped addresses, that would be a second vote in one term. So add the candidate's ID
		// to the address.
		vote.Addr = []byte(addressOf(raft.ServerID(vote.ID), raft.ServerAddress(vote.Addr)))
	}

	select {
	case <-t.closed:
	case t.rpcs <- rpc:
	}
}

// Consumer implements raft.Transport. Its channel has the requests from the network, and those that Campaign
// makes.
func (t *transport) Consumer() <-chan raft.RPC { return t.rpcs }

// Campaign starts an election at once, instead of after the election timeout. It gives this member's raft the
// request with which a leader transfers its leadership.
func (t *transport) Campaign(ctx context.Context) {
	command := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	select {
	case <-ctx.Done():
	case t.rpcs <- raft.RPC{Command: command, RespChan: make(chan raft.RPCResponse, 1)}:
	}
}

// Close implements raft.WithClose.
func (t *transport) Close() error {
	t.closeOnce.Do(func() { close(t.closed) })
	t.wg.Wait()
	return t.NetworkTransport.Close()
}

// SplitAddress splits an address that raft dials through a transport into the network address and the ID of
// the intended server. ok is false if the address has no ID.
func SplitAddress(address raft.ServerAddress) (addr string, id raft.ServerID, ok bool) {
	addr, server, ok := strings.Cut(string(address), "|")
	return addr, raft.ServerID(server), ok
}

// addressOf joins the network address of a server and its ID. SplitAddress separates them again.
func addressOf(id raft.ServerID, target raft.ServerAddress) raft.ServerAddress {
	return target + "|" + raft.ServerAddress(id)
}

// AppendEntriesPipeline implements raft.Transport.
func (t *transport) AppendEntriesPipeline(id raft.ServerID,
	target raft.ServerAddress) (raft.AppendPipeline, error) {
	return t.NetworkTransport.AppendEntriesPipeline(id, addressOf(id, target))
}

// AppendEntries implements raft.Transport. It returns ErrStalled while this member must be silent.
func (t *transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest,
	resp *raft.AppendEntriesResponse) error {
	if t.isSilent() {
		return ErrStalled
	}

	send := func() error { return t.NetworkTransport.AppendEntries(id, addressOf(id, target), args, resp) }
	if t.throttle != nil && len(args.Entries) == 0 && t.throttle.appliesTo(id) {
		return t.throttle.sendIfDue(id, args, resp, send)
	}
	return send()
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest,
	resp *raft.RequestVoteResponse) error {
	return t.NetworkTransport.RequestVote(id, addressOf(id, target), args, resp)
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress,
	args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.NetworkTransport.RequestPreVote(id, addressOf(id, target), args, resp)
}

// InstallSnapshot implements raft.Transport.
func (t *transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress,
	args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	return t.NetworkTransport.InstallSnapshot(id, addressOf(id, target), args, resp, data)
}

// TimeoutNow implements raft.Transport.
func (t *transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest,
	resp *raft.TimeoutNowResponse) error {
	return t.NetworkTransport.TimeoutNow(id, addressOf(id, target), args, resp)
}

var (
	_ raft.WithPreVote = (*transport)(nil)
	_ raft.WithClose   = (*transport)(nil)
)
