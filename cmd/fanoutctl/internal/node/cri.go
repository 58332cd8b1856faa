package node

import (
	"context"
	"errors"
	"net"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

// cri implements runtime through the Container Runtime Interface (CRI), the gRPC API that the kubelet uses.
// The requests need only a few fields. They are encoded by hand, which avoids a dependency on the Go modules
// of Kubernetes.
type cri struct {
	socket, reload string
}

// These are the numbers of the protobuf fields in the CRI's package runtime.v1.
const (
	requestImageField = 1 // in PullImageRequest and RemoveImageRequest
	requestAuthField  = 2 // in PullImageRequest
	specImageField    = 1 // in ImageSpec
	authUsernameField = 1 // in AuthConfig
	authPasswordField = 2
)

// encodeField encodes a field that has a string or a message.
func encodeField[T string | []byte](number protowire.Number, value T) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), []byte(value))
}

func (c cri) inspect(ctx context.Context) (*problem, error) { return nil, c.call(ctx, "ImageFsInfo") }

func (c cri) pauseImage(context.Context) string { return "" }

func (c cri) pull(ctx context.Context, image string, pod login) error {
	var auth []byte
	if pod.user != "" {
		auth = encodeField(requestAuthField, slices.Concat(encodeField(authUsernameField, pod.user), encodeField(authPasswordField, pod.password)))
	}
	return c.call(ctx, "PullImage", encodeField(requestImageField, encodeField(specImageField, image)), auth)
}

func (c cri) remove(ctx context.Context, image string) error {
	return c.call(ctx, "RemoveImage", encodeField(requestImageField, encodeField(specImageField, image)))
}

func (c cri) startHint() string {
	return "run this command as root, and check that the runtime serves the CRI at " + c.socket + ", or pass --socket"
}

func (c cri) reloadHint() string { return c.reload }

// call calls a method of the CRI's image service, with a request that consists of the given encoded fields. It
// ignores the content of the response.
func (c cri) call(ctx context.Context, method string, fields ...[]byte) error {
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", c.socket)
	}
	conn, err := grpc.NewClient("passthrough:///localhost", grpc.WithContextDialer(dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()

	// A message writes its unknown fields unchanged, so an empty message can carry any encoded request.
	request := &emptypb.Empty{}
	request.ProtoReflect().SetUnknown(slices.Concat(fields...))
	if err := conn.Invoke(ctx, "/runtime.v1.ImageService/"+method, request, &emptypb.Empty{}); err != nil {
		return errors.New(status.Convert(err).Message())
	}
	return nil
}
