package transfer

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	_ "google.golang.org/grpc/encoding/proto" // registers the codec for all messages other than pieces
	"google.golang.org/grpc/keepalive"

	"github.com/fanout-io/fanout/internal/transport/liveness"
)

// Settings of all connections between agents.
const (
	// StreamWindow and ConnWindow limit the bytes that are sent but not yet read, on one stream and on one connection.
	// 8 MiB let one stream carry 100 MB/s at a round trip of 80 ms.
	StreamWindow = 8 << 20
	ConnWindow   = 16 << 20
	// MaxMessage is the size limit of a message. The largest message holds a manifest of 4 MiB.
	MaxMessage = 8 << 20
	// MaxData is the maximum number of bytes of data in one FetchResponse.
	MaxData = 1 << 20
	// KeepaliveTime is the silence after which earlier versions of fanout ping, so servers must allow pings
	// that often.
	KeepaliveTime = 10 * time.Second

	// writeBuffer is the size of the write buffers, which the connections share.
	writeBuffer = 128 << 10
	// readBuffer is the size of each connection's own read buffer. TLS fills at most half of it.
	readBuffer = 32 << 10
)

const (
	// pingAfter is the silence after which a client pings. It is longer than the pause between the heartbeats
	// of a link at rest, so their connection needs no pings.
	pingAfter = 20 * time.Second
	// idleTimeout is how long a connection stays open without a call, since its pings cost bytes.
	idleTimeout = time.Minute
)

// ServerOptions returns the options that every gRPC server of fanout needs; the caller adds credentials and
// interceptors.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ForceServerCodecV2(newCodec()),
		grpc.InitialWindowSize(StreamWindow),
		grpc.InitialConnWindowSize(ConnWindow),
		grpc.WriteBufferSize(writeBuffer),
		grpc.ReadBufferSize(readBuffer),
		grpc.MaxRecvMsgSize(MaxMessage),
		grpc.MaxSendMsgSize(MaxMessage),
		grpc.MaxConcurrentStreams(1024),
		// A server's ping waits behind all content that the server has sent, and a client that only reads
		// sends nothing else. So these pings only serve to free the connections of clients that are long gone.
		// Streams that must notice a dead client have heartbeats.
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: time.Minute, Timeout: 2 * DefaultSlowReader}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime:             KeepaliveTime / 2,
			PermitWithoutStream: true,
		}),
	}
}

// DialOptions returns the options that every connection to another agent needs, except credentials. They
// suit a slow link with a long queue: streams to a dead peer fail after 45 seconds without a byte. Once the
// peer is back, the connection is restored within about two seconds.
func DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithDefaultCallOptions(
			grpc.ForceCodecV2(newCodec()),
			grpc.MaxCallRecvMsgSize(MaxMessage),
			grpc.MaxCallSendMsgSize(MaxMessage),
		),
		grpc.WithInitialWindowSize(StreamWindow),
		grpc.WithInitialConnWindowSize(ConnWindow),
		grpc.WithWriteBufferSize(writeBuffer),
		grpc.WithReadBufferSize(readBuffer),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time:                pingAfter,
			Timeout:             liveness.Timeout - pingAfter,
			PermitWithoutStream: true,
		}),
		grpc.WithIdleTimeout(idleTimeout),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay:  200 * time.Millisecond,
				Multiplier: 1.6,
				Jitter:     0.2,
				MaxDelay:   2 * time.Second,
			},
			MinConnectTimeout: liveness.Timeout,
		}),
	}
}
