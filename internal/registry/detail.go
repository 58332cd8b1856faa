package registry

import (
	"encoding/json"
	"regexp"
	"strconv"
	"syscall"
)

// diskFullPattern matches the messages of file systems, MinIO and databases behind a registry when a disk is full.
var diskFullPattern = regexp.MustCompile(
	`(?i)no space left on device|disk quota exceeded|StorageFull|minimum free drive threshold`)

// detailText returns the text in the detail of a registry's error; empty if there is none. For an error of
// its storage, the distribution registry returns the code UNKNOWN with a fixed message, and puts the error
// itself into the detail: as a text, as the error of a storage driver, or as the fields of a Go error with
// the system's error number.
func detailText(detail json.RawMessage) string {
	var text string
	if json.Unmarshal(detail, &text) == nil {
		return text
	}
	var fields struct {
		Detail, Enclosed json.RawMessage // of a storage driver: version 3, and 2.8
		Op               string
		Err              json.RawMessage
	}
	if json.Unmarshal(detail, &fields) != nil {
		return ""
	}
	for _, inner := range []json.RawMessage{fields.Detail, fields.Enclosed} {
		if text := detailText(inner); text != "" {
			return text
		}
	}
	if n, err := strconv.ParseUint(string(fields.Err), 10, 16); err == nil && n > 0 {
		return fields.Op + ": " + syscall.Errno(n).Error()
	}
	return detailText(fields.Err)
}
