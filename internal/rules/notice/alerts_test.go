package notice

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// TestAlerts: the alerts for Prometheus have the thresholds of status.
func TestAlerts(t *testing.T) {
	rules, err := os.ReadFile("../../../deploy/prometheus/fanout.rules.yml")
	if err != nil {
		t.Fatal(err)
	}
	// operand returns the product of the numbers after an operator in the expression of an alert.
	operand := func(alert, operator string) int64 {
		found := regexp.MustCompile(`alert: ` + alert + `\n(?: *#.*\n)* *expr: .*?` + operator + ` (\d+(?: \* \d+)*)`).FindSubmatch(rules)
		if found == nil {
			t.Fatalf("%s has no number after %s", alert, operator)
		}
		product := int64(1)
		for factor := range strings.SplitSeq(string(found[1]), " * ") {
			n, _ := strconv.ParseInt(factor, 10, 64)
			product *= n
		}
		return product
	}

	const certificate = "FanoutCertificateExpires"
	for kind, alert := range map[Kind]string{Fabric: certificate, HTTP: certificate, Registry: certificate, Authority: "FanoutAuthorityExpires"} {
		if got := time.Duration(operand(alert, "<")) * time.Second; got != kind.Period(0) {
			t.Errorf("%s fires %s before the end, and status names the %s certificate %s before it", alert, got, kind, kind.Period(0))
		}
		if got := day / time.Duration(operand(alert, "/")); got != kind.Period(day) {
			t.Errorf("for a certificate of one day, %s fires %s before the end, and status %s", alert, got, kind.Period(day))
		}
	}

	const disk = "FanoutDiskAlmostFull"
	for _, total := range []int64{2 << 30, 8 << 30, 10 << 30, 10 << 40} {
		free := min(operand(disk, "<"), max(total/operand(disk, "/"), operand(disk, ",")))
		if Disk(free-1, total) < Due || Disk(free, total) != Early {
			t.Errorf("the alert fires below %d of %d bytes, and status begins to warn at another point", free, total)
		}
	}
}
