package phrase

import (
	"fmt"
	"regexp"
	"strconv"
)

var offsetZone = regexp.MustCompile(`^Etc/GMT([+-])([1-9][0-9]?)$`)

// ReversedZone returns a warning about a time zone whose sign is the opposite of the usual one, or "".
func ReversedZone(name string) string {
	m := offsetZone.FindStringSubmatch(name)
	if m == nil {
		return ""
	}
	hours, _ := strconv.Atoi(m[2]) // they are digits
	direction := "behind"
	sign := "-"
	if m[1] == "-" {
		direction = "ahead of"
		sign = "+"
	}
	return fmt.Sprintf("the time zone %s is %s %s UTC, which is usually written UTC%s%d; write the zone of a place, such "+
		"as Asia/Shanghai for UTC+8", name, Count(hours, "hour"), direction, sign, hours)
}
