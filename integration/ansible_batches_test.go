package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// batchesPlaybook prints the batches of a tree in which gd-b is not ready. The inventory begins with its group.
const batchesPlaybook = `- hosts: localhost
  gather_facts: false
  vars:
    waiting_sites: [gd-a, gd-b, hq-a, hq-b, hn-a, hn-b, sz-a]
    group_of: {gd-a: hq/gd, gd-b: hq/gd, hq-a: hq, hq-b: hq, hn-a: hq/hn, hn-b: hq/hn, sz-a: hq/gd/sz}
    headquarters: [hq-a, hq-b]
    unready_sites: [gd-b]
    batch_sizes: [2, 10]
  tasks:
    - ansible.builtin.debug:
        msg: "{{ lookup('template', 'batches.j2').splitlines() | select | join(', ') }}"
`

// TestAnsibleBatches_Long checks that a group with an unready agent comes last, since its failure would stop all others.
func TestAnsibleBatches_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	if _, err := exec.LookPath("ansible-playbook"); err != nil {
		t.Skip("this test needs ansible-playbook")
	}
	t.Parallel()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("../deploy/ansible/templates")); err != nil {
		t.Fatal(err)
	}
	playbook := filepath.Join(dir, "batches.yml")
	if err := os.WriteFile(playbook, []byte(batchesPlaybook), 0o600); err != nil {
		t.Fatal(err)
	}

	out, err := exec.CommandContext(t.Context(), "env", "LC_ALL=C.UTF-8", "ansible-playbook", playbook).CombinedOutput()
	const want = `"hn-a sz-a, hn-b hq-a, hq-b, gd-b, gd-a"`
	if err != nil || !strings.Contains(string(out), want) {
		t.Fatalf("the playbook (%v) does not print the batches %s:\n%s", err, want, out)
	}
}
