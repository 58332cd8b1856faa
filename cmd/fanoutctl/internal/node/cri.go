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

// cri is a runtime that is asked as the kubelet asks it, through the Container Runtime Interface. The few fields that
// the requests need are encoded here, which saves a dependency on Kubernetes.
type cri struct {
	socket, reload string
}

// The numbers of fields in the messages of runtime.v1.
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

// call calls a method of the image service, and ignores the fields of the response.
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
	request := &emptypb.Empty{}
	request.ProtoReflect().SetUnknown(slices.Concat(fields...))
	if err := conn.Invoke(ctx, "/runtime.v1.ImageService/"+method, request, &emptypb.Empty{}); err != nil {
		return errors.New(status.Convert(err).Message())
	}
	return nil
}
