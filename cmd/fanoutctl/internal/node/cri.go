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
	socket string // the path of the runtime's unix socket
	reload string // the result of reloadHint
}

// These are the numbers of the protobuf fields in the CRI's package runtime.v1.
const (
	requestImageField = 1 // image in PullImageRequest and RemoveImageRequest
	requestAuthField  = 2 // auth in PullImageRequest
	specImageField    = 1 // image in ImageSpec
	authUsernameField = 1 // username in AuthConfig
	authPasswordField = 2 // password in AuthConfig
)

// encodeField returns the protobuf encoding of a field whose value is a string or an encoded message.
func encodeField[T string | []byte](number protowire.Number, value T) []byte {
	tag := protowire.AppendTag(nil, number, protowire.BytesType)
	return protowire.AppendBytes(tag, []byte(value))
}

// encodeImage returns the encoded field of a request that names an image.
func encodeImage(image string) []byte {
	imageSpec := encodeField(specImageField, image)
	return encodeField(requestImageField, imageSpec)
}

// inspect implements runtime. It checks no settings, but only that the runtime answers a call.
func (c cri) inspect(ctx context.Context) (*problem, error) {
	return nil, c.call(ctx, "ImageFsInfo")
}

func (c cri) pauseImage(context.Context) string { return "" }

func (c cri) pull(ctx context.Context, image string, pod login) error {
	var auth []byte
	if pod.user != "" {
		username := encodeField(authUsernameField, pod.user)
		password := encodeField(authPasswordField, pod.password)
		auth = encodeField(requestAuthField, slices.Concat(username, password))
	}
	return c.call(ctx, "PullImage", encodeImage(image), auth)
}

func (c cri) remove(ctx context.Context, image string) error {
	return c.call(ctx, "RemoveImage", encodeImage(image))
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
