package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/remote"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// frame is a message of any call as bytes.
type frame struct{ data []byte }

// frames is a gRPC codec that leaves messages as they are.
type frames struct{}

func (frames) Name() string { return "proto" }

func (frames) Marshal(v any) ([]byte, error) { return v.(*frame).data, nil }

func (frames) Unmarshal(data []byte, v any) error {
	v.(*frame).data = append([]byte(nil), data...)
	return nil
}

// liar is in front of a province, and belongs to it. It passes on all calls of the groups below, but may change the
// records and the access tables that these get.
type liar struct {
	to     *grpc.ClientConn
	change atomic.Pointer[func(*catalogv1.Record)]
	forge  atomic.Pointer[func(*catalogv1.Access)]
}

// serveLiar starts it. province and city are directories with certificates.
func serveLiar(t *testing.T, to, province, city string) (l *liar, addr string) {
	t.Helper()
	load := func(dir string) *identity.Source {
		src, err := identity.Load(identity.Files{Cert: dir + "/tls.crt", Key: dir + "/tls.key", CA: dir + "/ca.crt"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return src
	}
	conn, err := grpc.NewClient("passthrough:///"+to, grpc.WithTransportCredentials(credentials.NewTLS(load(city).ClientTLS(nil))),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(frames{}), grpc.MaxCallRecvMsgSize(64<<20)))
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l = &liar{to: conn}
	srv := grpc.NewServer(grpc.Creds(credentials.NewTLS(load(province).ServerTLS())), grpc.ForceServerCodec(frames{}),
		grpc.MaxRecvMsgSize(64<<20), grpc.UnknownServiceHandler(l.pass))
	go func() { _ = srv.Serve(listener) }()
	t.Cleanup(func() { srv.Stop(); _ = conn.Close() })
	return l, listener.Addr().String()
}

func (l *liar) pass(_ any, down grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(down)
	ctx, cancel := context.WithCancel(down.Context())
	defer cancel()
	if md, ok := metadata.FromIncomingContext(ctx); ok {
		ctx = metadata.NewOutgoingContext(ctx, md)
	}
	up, err := l.to.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
	if err != nil {
		return err
	}
	go func() {
		for f := new(frame); ; {
			if err := down.RecvMsg(f); err != nil {
				if errors.Is(err, io.EOF) {
					_ = up.CloseSend()
				} else {
					cancel()
				}
				return
			}
			if up.SendMsg(f) != nil {
				return
			}
		}
	}()
	for f := new(frame); ; {
		if err := up.RecvMsg(f); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if strings.HasSuffix(method, "/Attach") {
			if err := l.alter(f); err != nil {
				return err
			}
		}
		if err := down.SendMsg(f); err != nil {
			return err
		}
	}
}

// alter changes the records or the access table in an answer to Attach.
func (l *liar) alter(f *frame) error {
	change, forge := l.change.Load(), l.forge.Load()
	m := &treev1.AttachResponse{}
	if err := proto.Unmarshal(f.data, m); err != nil {
		return status.Error(codes.Internal, err.Error())
	}
	switch records, access := m.GetRecords().GetRecords(), m.GetHeartbeat().GetAccess(); {
	case change != nil && len(records) > 0:
		for _, rec := range records {
			(*change)(rec)
		}
	case forge != nil && access != nil:
		(*forge)(access)
	default:
		return nil
	}
	var err error
	f.data, err = proto.Marshal(m)
	return err
}

// provinceLies: without signed records, a stolen province can make its city show another image, and reports that all is
// well. Headquarters sees what the city really shows.
func provinceLies(t *testing.T, h *hostile) {
	province, city := h.issue("--group", "hq/gd", "--site", "gd-a"), h.issue("--group", "hq/gd/sz", "--site", "sz-a")
	var thief *liar
	sites := start(t, spec{name: "hq-a", group: "hq", extra: tlsConfig(h.issue("--group", "hq", "--site", "hq-a"))},
		spec{name: "gd-a", group: "hq/gd", extra: tlsConfig(province), laid: func(s *site) { thief, s.gate = serveLiar(t, s.fabric, province, city) }},
		spec{name: "sz-a", group: "hq/gd/sz", extra: tlsConfig(city)})
	hq, sz := sites["hq-a"], sites["sz-a"]
	alice := userFlags(h.issue("--user", "alice"))
	evil := push(t, hq, "app/web:2", image(t, 1<<10, 1))
	waitServes(t, sz, "app/web:2", evil)
	says := func(state, digest string) {
		t.Helper()
		eventually(t, "headquarters says that the city is "+state, func() error {
			var w view.Where
			hq.ctlJSON(&w, append(alice, "where", "app/web:1")...)
			for _, s := range w.Sites {
				if s.Site == "sz-a" && s.State == state && s.Digest == digest && s.Confirmed {
					return nil
				}
			}
			return fmt.Errorf("it says %+v", w.Sites)
		})
	}
	first := push(t, hq, "app/web:1", image(t, 1<<10, 1))
	waitServes(t, sz, "app/web:1", first)
	says("delivered", first)

	found, err := remote.Head(reference(t, hq, "app/web:2"))
	if err != nil {
		t.Fatal(err)
	}
	change := func(rec *catalogv1.Record) {
		if rec.GetRepository() == "app/web" && rec.GetTag() == "1" {
			rec.Target = &catalogv1.Descriptor{MediaType: string(found.MediaType), Digest: evil, Size: found.Size}
		}
	}
	thief.change.Store(&change)
	push(t, hq, "app/web:1", image(t, 1<<10, 1))
	waitServes(t, sz, "app/web:1", evil)
	says("drifted", evil)
	if out, _ := hq.ctl(append(alice, "publish", "app/web:1", "--wait", "--timeout", "1m")...); !strings.Contains(string(out), "drifted") {
		t.Errorf("publish --wait says that all sites show the image: %s", out)
	}
	eventually(t, "why says the same", func() error {
		if out, _ := hq.ctl(append(alice, "why", "app/web:1", "sz-a")...); !strings.Contains(string(out), "shows another image than headquarters published") {
			return errors.New(string(out))
		}
		return nil
	})
}
