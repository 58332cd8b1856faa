package tree

import (
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestOnlyWitnesses: a group without a registry still passes content on while a new member has never run.
func TestOnlyWitnesses(t *testing.T) {
	t.Parallel()
	members := []*catalogv1.Member{{Site: "a", Incarnation: "1", RegistryType: "none"}, {Site: "b"}}
	if !hasOnlyWitnesses(members) {
		t.Error("a member that was only added counts as a registry")
	}
	members[1].Incarnation, members[1].RegistryType = "2", "oci"
	if hasOnlyWitnesses(members) {
		t.Error("a member with a registry counts as a witness")
	}
}
