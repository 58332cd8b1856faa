package recovery

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/revocation"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

type backup struct{}

func (backup) Position() *catalogv1.Position    { return &catalogv1.Position{Epoch: "old"} }
func (backup) Ancestors() []*catalogv1.Ancestor { return nil }

var afterRestore = History{Epoch: "new", Ancestors: []*catalogv1.Ancestor{{Position: backup{}.Position()}}}

// tableWith returns a table with Group documents. "a1" is the document a with the content 1.
func tableWith(epoch string, version uint64, documents string) *catalogv1.Access {
	all := &catalogv1.GroupConfigs{AllowRemovals: true}
	for doc := range strings.FieldsSeq(documents) {
		all.Configs = append(all.Configs, &catalogv1.GroupConfig{Name: doc[:1], DisplayName: doc})
	}
	return &catalogv1.Access{Epoch: epoch, Version: version, GroupConfigs: marshal(all)}
}

// restoredWith returns the table of a headquarters that has restored version 5 with "a1 b1", and then got some documents.
func restoredWith(documents string) *catalogv1.Access {
	saved, table := tableWith("old", 5, "a1 b1"), tableWith("new", 2, documents)
	table.Origins = RestoredOrigins(backup{}, saved)
	NoteChanges(saved, table)
	return table
}

func TestMergeSettings_Documents(t *testing.T) {
	overstated, incomplete := tableWith("old", 4, "a0"), tableWith("old", 6, "")
	overstated.Origins = []*catalogv1.SettingOrigin{{Kind: Groups, Epoch: "old", Version: 9}}
	incomplete.Signature = &catalogv1.Signature{}
	for _, tt := range []struct {
		name, own string
		other     *catalogv1.Access
		want      string
	}{
		{"older", "a1 b1", tableWith("old", 4, "a0"), "a1 b1"},
		{"newer", "a1 b1", tableWith("old", 6, "c2 a2"), "c2 a2"},
		{"reordered", "a1 b1", tableWith("old", 6, "b1 a1"), "b1 a1"},
		{"changed since the restore", "d3 a1 b3", tableWith("old", 6, "a2 b2 c2"), "d3 a2 b3 c2"},
		{"deleted since the restore", "a1", tableWith("old", 6, "a2 b2"), "a2"},
		{"from an empty headquarters", "a1 b1", tableWith("empty", 9, ""), "a1 b1"},
		{"origin later than the table", "a1 b1", overstated, "a1 b1"},
		{"documents left out", "a1 b1", incomplete, "a1 b1"},
	} {
		merged, all := afterRestore.MergeSettings(restoredWith(tt.own), tt.other), &catalogv1.GroupConfigs{}
		if err := proto.Unmarshal(merged.GroupConfigs, all); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, c := range all.Configs {
			got = append(got, c.DisplayName)
		}
		if strings.Join(got, " ") != tt.want || all.AllowRemovals != (tt.want == tt.own) {
			t.Errorf("%s: got %v, want %s", tt.name, all, tt.want)
		}
		if !proto.Equal(afterRestore.MergeSettings(merged, tt.other), merged) {
			t.Errorf("%s: a second merge changes the table", tt.name)
		}
	}
}

// A cutover that was undone after the backup ends. A revocation stays.
func TestMergeSettings_Cutovers(t *testing.T) {
	own, other := restoredWith("a1 b1"), tableWith("old", 6, "a1 b1")
	own.Revocations = []*catalogv1.Revocation{{Id: revocation.CutoverPrefix + "rule=a"}, {Id: "user/eve"}}
	other.Revocations = []*catalogv1.Revocation{{Id: revocation.CutoverPrefix + "rule=b"}}
	var got []string
	for _, r := range afterRestore.MergeSettings(own, other).Revocations {
		got = append(got, r.Id)
	}
	if !slices.Equal(got, []string{"user/eve", other.Revocations[0].Id}) {
		t.Error(got)
	}
}

func TestConfirm_IsBounded(t *testing.T) {
	table := restoredWith("")
	for i := range 1000 {
		Confirm(table, Groups, fmt.Sprint("document-", i))
	}
	if size := proto.Size(table); size > 2*maxOriginBytes {
		t.Errorf("the table has %d bytes", size)
	}
}

// The limit for passwords is not signed. So a newer table can bring it, but can't end it.
func TestMergeSettings_LimitPasswords(t *testing.T) {
	for _, isLimitedInBackup := range []bool{false, true} {
		own := restoredWith("a1 b1")
		own.LimitPasswords = new(isLimitedInBackup)
		newer := tableWith("old", 6, "a1 b1")
		newer.LimitPasswords = new(!isLimitedInBackup)

		if !afterRestore.MergeSettings(own, newer).GetLimitPasswords() {
			t.Errorf("limited in the backup: %t; the merged table has no limit", isLimitedInBackup)
		}
	}
}
