package phrase

import (
	"fmt"
	"regexp"
	"strconv"
)

// offsetZone matches the name of a time zone with a fixed offset. It captures the sign and the hours.
var offsetZone = regexp.MustCompile(`^Etc/GMT([+-])([1-9][0-9]?)$`)

// ReversedZone returns a warning if name is a time zone such as Etc/GMT+8, whose sign is the opposite of the
// usual notation: that zone is UTC-8. It returns "" for any other zone.
func ReversedZone(name string) string {
	m := offsetZone.FindStringSubmatch(name)
	if m == nil {
		return ""
	}

	hours, _ := strconv.Atoi(m[2]) // This can't fail: the pattern matches only digits.
	direction := "behind"
	sign := "-"
	if m[1] == "-" {
		direction = "ahead of"
		sign = "+"
	}

	return fmt.Sprintf("the time zone %s is %s %s UTC, which is usually written UTC%s%d; write the zone of a place, such "+
		"as Asia/Shanghai for UTC+8", name, Count(hours, "hour"), direction, sign, hours)
}
