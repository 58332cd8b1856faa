package raftio

import (
	"context"
	"io"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
)

// transport adds the ID of the intended server to the address that raft dials: see raftListener.
type transport struct {
	*raft.NetworkTransport
	isSilent  func() bool
	throttle  *idleThrottle // nil: every message is sent
	rpcs      chan raft.RPC
	closed    chan struct{}
	closeOnce sync.Once
	wg        sync.WaitGroup
}

// NewTransport returns a transport that sends neither entries nor heartbeats while silent returns true.
func NewTransport(network *raft.NetworkTransport, isSilent func() bool) *transport {
	t := &transport{NetworkTransport: network, isSilent: isSilent, rpcs: make(chan raft.RPC), closed: make(chan struct{})}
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

func (t *transport) forward(rpc raft.RPC) {
	if vote, ok := rpc.Command.(*raft.RequestVoteRequest); ok {
		// Raft remembers its vote by the candidate's address, and repeats it for that address. After members have
		// swapped addresses, that would be a second vote in one term.
		vote.Addr = []byte(addressOf(raft.ServerID(vote.ID), raft.ServerAddress(vote.Addr)))
	}
	select {
	case <-t.closed:
	case t.rpcs <- rpc:
	}
}

// Consumer implements raft.Transport. It returns the messages from the network and those of campaign.
func (t *transport) Consumer() <-chan raft.RPC { return t.rpcs }

// Campaign starts an election immediately instead of after the election timeout. It sends the message by
// which raft's leaders transfer leadership.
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

// SplitAddress returns the address and the server ID of an address that raft dials through a transport.
func SplitAddress(address raft.ServerAddress) (addr string, id raft.ServerID, ok bool) {
	addr, server, ok := strings.Cut(string(address), "|")
	return addr, raft.ServerID(server), ok
}

// addressOf returns the address to dial for a server, with its ID.
func addressOf(id raft.ServerID, target raft.ServerAddress) raft.ServerAddress {
	return target + "|" + raft.ServerAddress(id)
}

func (t *transport) AppendEntriesPipeline(id raft.ServerID,
	target raft.ServerAddress) (raft.AppendPipeline, error) {
	return t.NetworkTransport.AppendEntriesPipeline(id, addressOf(id, target))
}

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

func (t *transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest,
	resp *raft.RequestVoteResponse) error {
	return t.NetworkTransport.RequestVote(id, addressOf(id, target), args, resp)
}

func (t *transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress,
	args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.NetworkTransport.RequestPreVote(id, addressOf(id, target), args, resp)
}

func (t *transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress,
	args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	return t.NetworkTransport.InstallSnapshot(id, addressOf(id, target), args, resp, data)
}

func (t *transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest,
	resp *raft.TimeoutNowResponse) error {
	return t.NetworkTransport.TimeoutNow(id, addressOf(id, target), args, resp)
}

var (
	_ raft.WithPreVote = (*transport)(nil)
	_ raft.WithClose   = (*transport)(nil)
)
