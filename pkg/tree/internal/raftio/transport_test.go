package raftio

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// TestTransport_OneVotePerTerm: a second candidate that has the address of the first gets no vote in the same term.
func TestTransport_OneVotePerTerm(t *testing.T) {
	network, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Minute, t.Output())
	if err != nil {
		t.Fatal(err)
	}
	trans, conf, store := NewTransport(network, nil), raft.DefaultConfig(), raft.NewInmemStore()
	conf.LocalID, conf.LogOutput = "voter", t.Output()
	r, err := raft.NewRaft(conf, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), trans)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = r.Shutdown().Error() }()
	for _, c := range []struct {
		candidate string
		granted   bool
	}{{"a", true}, {"b", false}, {"a", true}} {
		answer := make(chan raft.RPCResponse, 1)
		trans.forward(raft.RPC{RespChan: answer, Command: &raft.RequestVoteRequest{Term: 5, RPCHeader: raft.RPCHeader{
			ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(c.candidate), Addr: []byte("127.0.0.1:7401")}}})
		if got := (<-answer).Response.(*raft.RequestVoteResponse).Granted; got != c.granted {
			t.Errorf("%s got the vote: %t, want %t", c.candidate, got, c.granted)
		}
	}
}
