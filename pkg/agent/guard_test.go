package agent

import (
	"maps"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/access"
)

// TestMethods_AllHaveARow: for each method it is decided who may call it.
func TestMethods_AllHaveARow(t *testing.T) {
	s := grpc.NewServer()
	adminv1.RegisterAdminServiceServer(s, adminv1.UnimplementedAdminServiceServer{})
	treev1.RegisterTreeServiceServer(s, treev1.UnimplementedTreeServiceServer{})
	transferv1.RegisterTransferServiceServer(s, transferv1.UnimplementedTransferServiceServer{})
	joinv1.RegisterJoinServiceServer(s, joinv1.UnimplementedJoinServiceServer{})
	seedv1.RegisterSeedServiceServer(s, seedv1.UnimplementedSeedServiceServer{})
	healthv1.RegisterHealthServer(s, health.NewServer())
	served := map[string]bool{}
	for service, info := range s.GetServiceInfo() {
		for _, m := range info.Methods {
			served["/"+service+"/"+m.Name] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(served)) {
		if _, decided := access.Methods[name]; !decided {
			t.Errorf("access.Methods has no row for %s: decide who may call it", name)
		}
	}
	for name := range access.Methods {
		if !served[name] {
			t.Errorf("access.Methods has a row for %s, which no agent serves", name)
		}
	}
}
