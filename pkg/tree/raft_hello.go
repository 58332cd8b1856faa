package tree

import (
	"encoding/binary"
	"io"
	"net"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// Every connection to a raft listener begins with helloByte and a frame with a RaftHello. A frame is a protobuf
// message, preceded by its length in four bytes, big endian. A RaftReply is a frame without helloByte.

const (
	// helloByte is the first byte of a connection. It distinguishes an agent from other programs.
	helloByte = 0xFA
	// maxFrameBytes limits the size of the message in a frame.
	maxFrameBytes = 64 << 10
)

// readHello reads the first byte of a connection and the hello that follows it.
func readHello(conn io.Reader) (*treev1.RaftHello, error) {
	var first [1]byte
	if _, err := io.ReadFull(conn, first[:]); err != nil {
		return nil, err
	}
	if first[0] != helloByte {
		return nil, message.Errorf("first byte %#x: is this an agent's raft address?", first[0])
	}

	h := &treev1.RaftHello{}
	if err := readFrame(conn, h); err != nil {
		return nil, err
	}
	return h, nil
}

// readFrame reads one frame into m. It does not read beyond the frame, because raft may use the connection
// afterwards.
func readFrame(conn io.Reader, m proto.Message) error {
	var size [4]byte
	if _, err := io.ReadFull(conn, size[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(size[:])
	if n > maxFrameBytes {
		return message.Errorf("a hello of %d bytes", n)
	}

	data := make([]byte, n)
	if _, err := io.ReadFull(conn, data); err != nil {
		return err
	}
	if err := proto.Unmarshal(data, m); err != nil {
		return message.Errorf("a hello that can't be decoded: %v", err)
	}
	return nil
}

// writeFrame writes the bytes of prefix and then m as a frame, in a single write.
func writeFrame(conn net.Conn, m proto.Message, prefix ...byte) error {
	data, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	buf := binary.BigEndian.AppendUint32(prefix, uint32(len(data)))
	_, err = conn.Write(append(buf, data...))
	return err
}
